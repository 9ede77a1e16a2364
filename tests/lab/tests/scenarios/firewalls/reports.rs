//! What the commands say about ports that a firewall closes.

use serde_json::Value;
use weft_lab::{Firewall, Host, Lab};

use crate::labels::words;
use crate::ports::table::lists;
use crate::ports::{leads_to, server};
use crate::why::{ask_why, wait_until_works};

fn readiness(host: &Host, port: &str) -> (i32, Value) {
    host.readiness(&["--port", port])
}

#[test]
fn commands_name_a_closed_port_and_the_command_that_opens_it() {
    let lab = Lab::new("closed-port");
    let [h1, h2] = lab.pair();
    let stranger = lab.client("stranger", &lab.subnet("o"));
    let ufw = Firewall::ufw(&h2);
    ufw.run("ufw allow 6783/udp");
    let _web = h1.serve("web", &[]);

    let note =
        "in the firewall of h2, port 8080/tcp is closed; to open it for all clients, run there: ";
    // The commands don't wait long for a busy host.
    let command = lab.wait_for("a new service gets the note", 20, || {
        h1.weft(&words("service rm web"));
        let created = h1.weft(&words("service create web --port 80 --publish 8080:80"));
        Some(created.stderr.split_once(note)?.1.to_owned())
    });
    lab.wait("a new container gets the note", 20, || {
        let run = h1.weft(&words("run --drain 0s -p 9090:80/udp -- true"));
        run.stderr.contains("h2, port 9090/udp is closed;")
    });

    lists(&lab, &h1, "not on h2: the firewall");
    lists(&lab, &h1, "to open 8080/tcp");
    let doctor = h2.weft(&["doctor"]).ok();
    assert!(doctor.contains("ufw allow 8080/tcp"), "{doctor}");
    assert_eq!(readiness(&h1, "8080").0, 0);
    for (port, code) in [("8080", "port-closed"), ("8080/udp", "port-unpublished")] {
        let (status, answer) = readiness(&h2, port);
        assert_eq!((status, &answer["code"]), (1, &code.into()), "{answer}");
    }

    let to = format!("{}:8080", h2.v4());
    assert_eq!(server(&stranger, "tcp", &to), "");
    let why = h2.weft(&["why", &stranger.v4().to_string(), &to]);
    assert!(!why.is_ok() && why.stdout.contains("firewall"), "{why}");

    ufw.run("ufw allow from 203.0.113.200 to any port 8080 proto tcp");
    lab.wait("weft does not claim that the stranger gets in", 20, || {
        let why = ask_why(&h2, &stranger.v4().to_string(), &to);
        let says_so = why["text"].as_str().unwrap().contains("unknown whether");
        why["works"] == false && why["fault"] == "firewall-unknown" && says_so
    });
    let ports = h2.weft(&words("port ls")).ok();
    assert!(
        ports.contains("some clients") && !ports.contains("to open"),
        "{ports}"
    );
    assert_eq!(server(&stranger, "tcp", &to), "");

    ufw.run(command.lines().next().unwrap());
    leads_to(&lab, &stranger, &to, "web");
    assert_eq!(readiness(&h2, "8080").0, 0);
    assert!(!h1.weft(&words("port ls")).ok().contains("firewall"));
    wait_until_works(&lab, &h2, &stranger.v4().to_string(), &to);

    h2.paste("ipset create friends hash:ip; iptables -I INPUT -p tcp --dport 8080 -m set ! --match-set friends src -j DROP")
        .ok();
    let (status, answer) = readiness(&h2, "8080");
    assert_eq!(
        (status, &answer["code"]),
        (3, &"port-unknown".into()),
        "{answer}"
    );
    lists(&lab, &h1, "unknown for IPv4");
}
