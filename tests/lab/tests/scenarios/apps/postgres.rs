//! PostgreSQL: a leader and two replicas, which follow it by name.

use std::time::{Duration, Instant};

use weft_lab::{Container, Lab, Out};

use super::{App, Gaps, Server, Site};

const POSTGRES: App = App {
    servers: &[Server {
        name: "postgres",
        command: "chown postgres .
                  PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
                  as='setpriv --reuid postgres --regid postgres --clear-groups env HOME=/'
                  if [ ! -e data ] && [ $n = 1 ]; then
                    $as initdb --auth trust --pgdata data
                    $as sh -c \"echo 'host all,replication all 10.32.0.0/12 trust' >>data/pg_hba.conf\"
                  elif [ ! -e data ]; then
                    until $as pg_basebackup --host postgres-1 --write-recovery-conf --checkpoint fast --pgdata copy; do
                      sleep 0.2
                    done
                    mv copy data
                  fi
                  # Who changes the user no longer ends with the container, but with its first process.
                  $as postgres -D data -k '' -c listen_addresses='*' -c wal_keep_size=256MB
                  exit",
    }],
    request: "psql --quiet --host postgres-1 --user postgres --command '
                create table if not exists asked (at timestamptz); insert into asked values (now())'",
    longest_gaps: Gaps {
        weft_restarts: 2,
        containers_restart: 5,
        split: 2,
        host_dies: 2,
    },
};

#[test]
fn postgres_accepts_writes_and_replicates_while_containers_and_hosts_fail() {
    let mut site = Site::start("postgres", &POSTGRES);
    let ask = |site: &Site, host: &str, question: &str| {
        let psql = [
            "psql", "--host", host, "--user", "postgres", "-qtc", question,
        ];
        site.client.run(&psql).stdout.trim().to_owned()
    };
    let fill = [
        "pgbench",
        "--host",
        "postgres-1",
        "--user",
        "postgres",
        "-iq",
        "postgres",
    ];
    site.client.run(&fill).ok();
    let load = [
        "pgbench",
        "--host",
        "postgres-1",
        "--user",
        "postgres",
        "-nc4",
        "-T8",
        "postgres",
    ];
    let mut load = site.client.spawn(&site.hosts[0], "pgbench", &load);
    for host in &site.hosts {
        host.weft(&["restart"]).ok();
    }
    let code = load.wait(Duration::from_secs(20));
    assert_eq!(code, 0, "{}", load.stderr());
    site.endures();
    let count = "select count(*) > 0 from asked where at >= now() - interval '1 minute'";
    site.lab.wait("the replica has the latest rows", 60, || {
        ask(&site, "postgres-3", count) == "t"
    });
}

fn query(from: &Container, host: &str, sql: &str) -> Out {
    from.run(&["psql", "--host", host, "--user", "postgres", "-qAtc", sql])
}

#[test]
fn a_lock_is_released_when_its_silent_host_returns() {
    let lab = Lab::new("postgres-lock");
    let [h1, h2, h3] = lab.trio();
    let first = POSTGRES.servers[0].start(1, &h1);
    let client = h3.serve("client", &[]);
    h3.weft(&[
        "service",
        "create",
        "postgres",
        "--port=5432",
        "--health=tcp",
    ])
    .ok();
    lab.wait("the table exists", 60, || {
        query(
            &client,
            "postgres",
            "create table stock as select 1 as amount",
        )
        .is_ok()
    });

    let session = "echo ready; psql --host postgres --user postgres \
                   -c begin -c 'update stock set amount = 2' -c '\\! sleep 600'";
    let mut session = Container::start(&h3, "session", &[], &["sh", "-c", session]);
    session
        .weft_run()
        .wait_for("UPDATE 1", Duration::from_secs(20));
    let _second = POSTGRES.servers[0].start(2, &h2);
    lab.wait("both backends are ready", 60, || {
        let service = h3
            .weft(&["service", "inspect", "postgres", "--json"])
            .json();
        let states = service["states"].as_array().unwrap().iter();
        states.filter(|state| state["state"] == "ready").count() == 2
    });

    h1.isolate();
    std::thread::sleep(Duration::from_secs(10));
    lab.wait("the client is reset", 5, || session.connections() == 0);
    let lock = "select amount from stock for update nowait";
    let refusal = query(&first, "127.0.0.1", lock).fails_with(1);
    assert!(refusal.contains("could not obtain lock"), "{refusal}");

    h1.reconnect();
    let returned = Instant::now();
    lab.wait("the transaction is rolled back", 5, || {
        query(&first, "127.0.0.1", lock).stdout.trim() == "1"
    });
    println!("the lock was free after {:.1?}", returned.elapsed());
}

#[test]
fn a_lock_is_released_when_its_client_is_detached_by_force() {
    let lab = Lab::new("postgres-forced");
    let [h1, h2] = lab.pair();
    let server = POSTGRES.servers[0].start(1, &h1);
    let create = "create table stock as select 1 as amount";
    lab.wait("the table exists", 60, || {
        query(&server, "127.0.0.1", create).is_ok()
    });

    let session = format!(
        "echo ready; psql --host {} --user postgres \
         -c begin -c 'update stock set amount = 2' -c '\\! sleep 600'",
        server.ip()
    );
    let mut session = Container::start(&h2, "session", &[], &["sh", "-c", &session]);
    session
        .weft_run()
        .wait_for("UPDATE 1", Duration::from_secs(20));
    let lock = "select amount from stock for update nowait";
    let refusal = query(&server, "127.0.0.1", lock).fails_with(1);
    assert!(refusal.contains("could not obtain lock"), "{refusal}");

    h2.weft(&["detach", "session"]).ok();
    let detached = Instant::now();
    lab.wait("the transaction is rolled back", 5, || {
        query(&server, "127.0.0.1", lock).stdout.trim() == "1"
    });
    println!("the lock was free after {:.1?}", detached.elapsed());
}
