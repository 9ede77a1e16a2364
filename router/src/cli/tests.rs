mod docs;
mod promises;

use clap::CommandFactory;

use weft_model::objects::Publish;

use super::service::{created, updated};
use super::*;

fn parse(line: &str) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(line.split_whitespace())
}

fn create_args(line: &str) -> ServiceArgs {
    match parse(&format!("weft service create {line}"))
        .unwrap()
        .command
    {
        Command::Service(ServiceCommand::Create(args)) => args,
        other => panic!("{other:?}"),
    }
}

fn update_args(line: &str) -> ServiceUpdateArgs {
    match parse(&format!("weft service update {line}"))
        .unwrap()
        .command
    {
        Command::Service(ServiceCommand::Update(args)) => args,
        other => panic!("{other:?}"),
    }
}

#[test]
fn command_line_is_well_formed() {
    Cli::command().debug_assert();
}

#[test]
fn documented_command_lines_are_accepted() {
    for line in [
        "up --join weft1_x --name a --port 7000 --tcp-port 443 --advertise 192.0.2.1 --advertise 2001:db8::1 --range 10.64.0.0/12 --trusted-subnet 10.0.0.0/8 --state-dir /s --run-dir /r --foreground",
        "up",
        "restart --json",
        "down",
        "reset",
        "token --ttl 1h --uses 3",
        "token --reusable",
        "status --json",
        "peers --json",
        "ps --json",
        "attach --netns /run/netns/x --name a --name b --network n --ip 10.32.0.9 --ifname eth1",
        "attach --pid 1",
        "attach --container abc",
        "detach 0011223344556677",
        "detach --pid 1",
        "run --name web --network n -e A=b=c -- python3 -m http.server 80",
        "exec -- tcpdump -ni wu0",
        "service create web --port 80:8000 --port 53/udp --publish 8080:80 --publish [::1]:5353:53/udp --select a=b",
        "service ls",
        "service inspect web --json",
        "service update web --port 81",
        "service rm web",
        "network create blue",
        "network create blue --size 18 --json",
        "network create blue --size /20",
        "network create blue --subnet 10.40.0.0/20",
        "network ls --json",
        "network rm blue",
        "dns add db 10.32.0.7",
        "dns add db.weft.internal fd00::1",
        "dns add db.example.com 10.32.0.7",
        "dns rm db",
        "dns rm db 10.32.0.7",
        "dns lookup db",
        "node ls",
        "doctor --json",
        "node rm x --force",
        "demo",
        "completions bash",
    ] {
        if let Err(error) = parse(&format!("weft {line}")) {
            panic!("{line}: {error}");
        }
    }
}

#[test]
fn invalid_arguments_are_rejected() {
    for line in [
        "",
        "nonsense",
        "up --port 0",
        "up --port 70000",
        "up --name a_b",
        "up --name localhost",
        "up --range 10.32.0.0",
        "up --trusted-subnet x",
        "token --ttl 0s",
        "token --ttl 5",
        "token --ttl 400days",
        "token --uses 0",
        "token --uses 2 --reusable",
        "attach --pid 0",
        "attach --pid 1 --netns x",
        "attach --pid 1 --ifname lo",
        "attach --pid 1 --ifname a/b",
        "attach --pid 1 --ifname sixteencharacter",
        "attach --pid 1 --ip 1.2.3",
        "attach --pid 1 --label x",
        "attach --pid 1 --label =b",
        "service create web --port 80 --select a=b;c",
        "detach ...",
        "detach 0011223344556677 --pid 1",
        "run --name web",
        "run -e =x -- true",
        "exec",
        "service create web",
        "service create web --port 0",
        "service create web --port 80/sctp",
        "service create web --port 80 --publish 80",
        "service create weft --port 80",
        "service update web --publish 1:2 --no-publish",
        "dns add a..b 10.0.0.1",
        "dns add a 10.0.0",
        "network create",
        "network create a.b",
        "up --queues 9",
        "up --advertise x:y",
        "up --allow-host ssh",
        "up --log dbug",
        "up --unset nonsense",
        "service create web --port 80 --health http://x/",
        "service update web --no-health --health-port 80",
        "network create x --size 4000",
        "network create x --size 20 --subnet 10.40.0.0/20",
        "network create x --subnet 10.40.0.0",
        "network rm",
        "why a",
        "report x",
        "bench",
    ] {
        let error = match parse(&format!("weft {line}")) {
            Err(error) => error,
            Ok(cli) => panic!("{line}: {cli:?}"),
        };
        assert!(error.use_stderr() || line.is_empty(), "{line}");
    }
}

#[test]
fn service_has_the_ports_and_labels_of_its_flags() {
    let spec = created(&create_args(
        "web --port 80:8000 --port 53/udp --publish 8080:80 --publish 192.0.2.1:53:53/udp --select tier=front",
    ))
    .unwrap();
    assert_eq!(spec.ports.len(), 2);
    assert_eq!((spec.ports[0].port, spec.ports[0].target), (80, 8000));
    assert_eq!(spec.ports[0].publish[0].port, 8080);
    assert_eq!(
        spec.ports[1].publish[0].addr,
        Some("192.0.2.1".parse().unwrap())
    );
    assert_eq!(spec.selector["tier"], "front");
    for (line, want) in [
        ("web --port 80 --publish 8080:81", "add --port 81/tcp"),
        ("web --port 80 --publish 8080:80/udp", "add --port 80/udp"),
        ("web --port 80 --port 80:81", "given twice"),
        (
            "web --port 80 --port 81 --publish 1:80 --publish 1:81",
            "publish port 1/tcp twice",
        ),
        (
            "web --port 80 --publish 1:80 --publish 192.0.2.1:1:80",
            "publish port 1/tcp twice",
        ),
        (
            "web --port 80 --select a=b --select a=c",
            "two values, b and c",
        ),
    ] {
        let error = created(&create_args(line)).unwrap_err().to_string();
        assert!(error.contains(want), "{line}: {error}");
    }
    let both = "web --port 80 --publish 192.0.2.1:1:80 --publish 192.0.2.2:1:80";
    assert!(created(&create_args(both)).is_ok());
    // Container engines publish once for each IP version.
    let any = "web --port 80 --publish 0.0.0.0:1:80 --publish [::]:1:80";
    let port = &created(&create_args(any)).unwrap().ports[0];
    assert_eq!(
        port.publish,
        [Publish {
            addr: None,
            port: 1
        }]
    );
}

#[test]
fn single_published_ports_are_added_and_removed() {
    let published = "-p 8080:80 -p 192.0.2.1:53:53/udp -p 9000-9009:9000-9009";
    let before = created(&create_args(&format!("web {published}"))).unwrap();
    let update = |flags: &str| {
        let next = updated(before.clone(), &update_args(&format!("web {flags}")))?;
        let places = next.ports.iter().flat_map(|port| &port.publish);
        anyhow::Ok(Vec::from_iter(places.map(|at| at.port)))
    };

    for (flags, ports) in [
        ("--publish-add 8443:443", &[8080, 53, 9000, 8443][..]),
        ("--publish-add 8080:80", &[8080, 53, 9000]),
        ("--publish-rm 53/udp --publish-rm 8080:80", &[9000]),
        ("--publish-rm 9000-9009", &[8080, 53]),
        ("--publish-rm 8080 --publish-add 8080:81", &[53, 9000, 8080]),
    ] {
        assert_eq!(update(flags).unwrap(), ports, "{flags}");
    }
    for (flags, reason) in [
        ("--publish-add 8080:443", "twice"),
        ("--publish-rm 53", "not published there"),
        ("--publish-rm 192.0.2.2:53/udp", "not published there"),
        ("--publish-rm 9005", "part of the range 9000-9009"),
    ] {
        let error = update(flags).unwrap_err().to_string();
        assert!(error.contains(reason), "{flags}: {error}");
    }
}

#[test]
fn update_keeps_what_no_flag_changes() {
    let before = created(&create_args(
        "web --port 80 --port 443 --publish 8080:80 --select a=b",
    ))
    .unwrap();
    let update = |line: &str| updated(before.clone(), &update_args(line));

    let next = update("web --port 80:9000").unwrap();
    assert_eq!(next.ports.len(), 1);
    assert_eq!(next.ports[0].target, 9000);
    assert_eq!(next.ports[0].publish[0].port, 8080);
    assert_eq!(next.selector, before.selector);

    let next = update("web --publish 9090:443").unwrap();
    assert!(next.ports[0].publish.is_empty());
    assert_eq!(next.ports[1].publish[0].port, 9090);

    assert!(
        update("web --no-publish")
            .unwrap()
            .ports
            .iter()
            .all(|p| p.publish.is_empty())
    );
    assert!(update("web --no-select").unwrap().selector.is_empty());

    let next = update("web --description shop").unwrap();
    assert_eq!(next.description.as_deref(), Some("shop"));
    assert_eq!(next.ports, before.ports);
    let retained = updated(next, &update_args("web --no-publish")).unwrap();
    assert_eq!(retained.description.as_deref(), Some("shop"));
    assert!(
        update("web --port 81")
            .unwrap_err()
            .to_string()
            .contains("80/tcp is published")
    );
    assert!(update("web --port 81 --no-publish").is_ok());
    assert!(
        update("web")
            .unwrap_err()
            .to_string()
            .contains("nothing to change")
    );
}

#[test]
fn an_invitation_is_for_one_host_and_one_hour_by_default() {
    let Command::Token(args) = parse("weft token").unwrap().command else {
        panic!("another command");
    };
    assert_eq!(
        (args.uses, args.reusable, args.ttl.as_secs()),
        (1, false, 3600)
    );
}

fn read(line: &str) -> Result<Cli, clap::Error> {
    Cli::read(words::join_split_words(
        format!("weft {line}").split(' ').map(Into::into),
    ))
}

#[test]
fn habits_from_docker_work_or_get_the_right_command() {
    for (habit, meant) in [
        ("policy watch weft", "policy watch default"),
        ("run --network weft -- x", "run --network default -- x"),
        ("join weft1_x", "up --join weft1_x"),
        ("node list", "node ls"),
        ("network remove a", "network rm a"),
    ] {
        assert_eq!(
            format!("{:?}", read(habit).unwrap()),
            format!("{:?}", read(meant).unwrap())
        );
    }
    assert_eq!(
        created(&create_args("web -p 8080:80 -p 81:80")).unwrap(),
        created(&create_args(
            "web --port 80 --publish 8080:80 --publish 81:80"
        ))
        .unwrap()
    );
    assert!(matches!(read("version").unwrap().command, Command::Version));
    assert!(
        read("leave")
            .unwrap_err()
            .to_string()
            .contains("use: weft reset")
    );
}

#[test]
fn short_help_of_up_fits_one_screen_and_has_real_flags() {
    let short = read("up -h").unwrap_err().to_string();
    let long = read("up --help").unwrap_err().to_string();

    assert!(
        short.lines().count() < 24 && short.lines().all(|line| line.len() <= 80),
        "{short}"
    );
    assert!(long.contains("--source-ports"), "{long}");
    for flag in short
        .split_whitespace()
        .filter(|word| word.starts_with("--"))
    {
        assert!(long.contains(flag), "{flag}");
    }
}
