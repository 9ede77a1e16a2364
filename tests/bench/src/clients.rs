//! Real clients and servers: the cost of a virtual IP and of a published port, relative to the
//! server's own address.

use weft_lab::{Container, Host, Lab};

use crate::contest::Options;
use crate::measure::{Value, higher, number_after};
use crate::pair::End;
use crate::report::{self, Rank, Results};

const ABOUT: &str = "\
Requests per second of each server's own benchmark program, with eight connections. A container on another host connects to
the server's own address (`direct`) and to its virtual IP (`vip`). A machine outside of the cluster connects to the published
port of the server's host (`own-host`) and of the other one (`other-host`).";

/// A server, and the program that measures it.
struct Application {
    name: &'static str,
    port: &'static str,
    /// Shell commands that start the server in an empty directory, and print `ready`.
    server: &'static str,
    /// Shell commands that send requests to `$0` for about `$1` seconds.
    client: &'static str,
    /// Text before the requests per second in the client's output.
    label: &'static str,
}

const APPLICATIONS: [Application; 3] = [
    Application {
        name: "postgres",
        port: "5432",
        server: "chown postgres .
            PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
            as='setpriv --reuid postgres --regid postgres --clear-groups env HOME=/'
            $as initdb --auth trust --pgdata data >/dev/null
            echo 'host all all all trust' >>data/pg_hba.conf
            $as postgres -D data -k '' -c listen_addresses='*' -c ssl=off &
            until pgbench --host localhost --user postgres -iq postgres 2>/dev/null; do sleep 0.2; done
            echo ready; wait",
        client: "pgbench --host $0 --user postgres --select-only -n -c8 -T$1 postgres",
        label: "tps =",
    },
    Application {
        name: "redis",
        port: "6379",
        server: "echo ready; exec redis-server --protected-mode no --save ''",
        client: "redis-benchmark -h $0 -c 8 -n $((20000 * $1)) -t get",
        label: "throughput summary:",
    },
    Application {
        name: "nginx",
        port: "80",
        server: "echo 'pid pid; events { } http { access_log off; server { listen 80; return 200 ok; } }' >conf
            echo ready; exec nginx -e stderr -g 'daemon off;' -p . -c conf",
        client: "wrk -t1 -c8 -d$1 http://$0/",
        label: "Requests/sec:",
    },
];

impl Application {
    /// Starts the server as a service with a published port. Returns it with its virtual IP.
    fn start(&self, host: &Host) -> (Container, String) {
        let directory = host.dir().join(self.name);
        let directory = directory.display();
        let script = format!("mkdir {directory}; cd {directory}; {}", self.server);
        let server = Container::start(host, self.name, &[], &["sh", "-c", &script]);
        let published = format!("{0}:{0}", self.port);
        let ports = ["--port", self.port, "--publish", &published];
        host.weft(&[&["service", "create", self.name], &ports[..]].concat())
            .ok();
        (server, crate::many::address(host, self.name).to_string())
    }

    fn rate(&self, from: &End, to: &str, seconds: u32) -> Value {
        let output = from.run(&["sh", "-c", self.client, to, &seconds.to_string()]);
        number_after(&output.stdout, self.label)
    }
}

/// Returns the section's text.
pub(crate) fn measure(options: &Options) -> String {
    let lab = Lab::new("clients");
    let wire = lab.subnet("a");
    let hosts = ["h1", "h2"].map(|name| lab.host(name, &wire));
    lab.cluster(&hosts);
    let container = hosts[0].serve("client", &[]);
    let inside = End::of_process(container.pid());
    let outside = End::of_netns(lab.client("outside", &wire).netns());
    let [other, own] = hosts.each_ref().map(|host| host.v4().to_string());
    let columns = ["direct", "vip", "own-host", "other-host"].map(|name| (name, Rank::Bound));
    let mut results = Results::new(
        columns.into(),
        APPLICATIONS.map(|one| higher(one.name)).into(),
    );
    for (row, application) in APPLICATIONS.iter().enumerate() {
        let (server, vip) = application.start(&hosts[1]);
        let direct = server.ip().to_string();
        let paths = [
            (&inside, &direct),
            (&inside, &vip),
            (&outside, &own),
            (&outside, &other),
        ];
        lab.wait("the server answers", 30, || {
            application.rate(&outside, &other, 1).0.is_some()
        });
        for _ in options.rounds() {
            for (column, (from, to)) in paths.into_iter().enumerate() {
                results.add(column, row, application.rate(from, to, options.seconds));
            }
        }
    }
    let table = results.to_markdown(&[["vip", "direct"], ["other-host", "direct"]]);
    drop(container);
    drop(options.end_if_interrupted((hosts, lab)));
    report::section(ABOUT, options.rounds, options.seconds, &table)
}
