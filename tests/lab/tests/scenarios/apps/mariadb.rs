//! MariaDB: three servers that replicate by Galera. Clients reach those that are in step through a
//! service.

use weft_lab::Lab;

use super::{App, Gaps, Server, Site};

const MARIADB: App = App {
    servers: &[Server {
        name: "mariadb",
        command: "chown mysql .
                  if [ ! -e data ] && [ $n = 1 ]; then
                    printf '%s;\\n' 'flush privileges' 'create database shop' 'create user app' 'grant all on *.* to app' >users.sql
                    mariadb-install-db --no-defaults --user=mysql --datadir=$PWD/copy --extra-file=$PWD/users.sql \
                      --auth-root-authentication-method=normal --skip-test-db >/dev/null
                    mv copy data
                    set -- --wsrep-new-cluster
                  elif [ ! -e data ]; then
                    install -d -o mysql data
                    until getent hosts mariadb-1; do sleep 0.1; done
                  fi
                  # Galera's usual check: a web server that says whether this one is in step.
                  printf '%s\\n' 'state=$(mariadb --no-defaults -S socket -u root -NBe \"show status like \\\"wsrep_local_state\\\"\")' \
                    '[ \"${state#*[[:blank:]]}\" = 4 ] && status=\"200 OK\" || status=\"503 Service Unavailable\"' \
                    'printf \"HTTP/1.0 $status\\r\\n\\r\\n\"' >check
                  socat TCP-LISTEN:9200,fork,reuseaddr EXEC:'sh check' &
                  # It changes its user, and so would outlive the container if it were its first process.
                  mariadbd --no-defaults --user=mysql --datadir=$PWD/data --socket=$PWD/socket --bind-address='*' \
                    --binlog-format=row --innodb-autoinc-lock-mode=2 --wsrep-on --wsrep-sst-method=rsync \
                    --wsrep-provider=/usr/lib/galera/libgalera_smm.so \
                    --wsrep-cluster-address=gcomm://mariadb-1,mariadb-2,mariadb-3 \"$@\"
                  exit",
    }],
    request: "mariadb --no-defaults --connect-timeout 1 --host mariadb --user app --execute '
                create table if not exists asked (id int auto_increment primary key, at timestamp);
                insert into asked (at) values (now())' shop",
    longest_gaps: Gaps {
        weft_restarts: 2,
        containers_restart: 8,
        split: 8,
        host_dies: 8,
    },
};

#[test]
fn mariadb_accepts_writes_while_containers_and_hosts_fail() {
    let mut site = Site::start("mariadb", &MARIADB);
    let check = ["--health", "http:/", "--health-port", "9200"];
    let create = ["service", "create", "mariadb", "--port", "3306"];
    site.hosts[0].weft(&[&create[..], &check[..]].concat()).ok();
    site.endures();
}

/// It blocks a host after one connection that ends without a login.
const STRICT: Server = Server {
    name: "strict",
    command: "chown mysql .
              echo 'flush privileges;\ncreate user app;' >users.sql
              mariadb-install-db --no-defaults --user=mysql --datadir=$PWD/data --extra-file=$PWD/users.sql >/dev/null
              mariadbd --no-defaults --user=mysql --datadir=$PWD/data --socket=$PWD/socket --bind-address='*' \
                --max-connect-errors=1
              exit",
};

#[test]
fn mariadb_does_not_block_a_host_that_checks_it_by_tcp() {
    let lab = Lab::new("mariadb-check");
    let [h1, _h2] = lab.pair();
    let server = STRICT.start(1, &h1);
    let check = ["--health", "tcp", "--health-interval", "200ms"];
    let create = ["service", "create", "strict", "--port", "3306"];
    h1.weft(&[&create[..], &check[..]].concat()).ok();
    lab.wait("the check finds a server", 60, || {
        let service = h1.weft(&["service", "inspect", "strict", "--json"]);
        service.json()["states"][0]["state"] == "ready"
    });
    let ip = server.ip().to_string();
    let ask = ["mariadb", "--no-defaults", "--host", &ip, "--user", "app"];
    let ask = [&ask[..], &["--execute", "select 1"]].concat();
    h1.run(&ask).ok();
    // A check that connects would have this effect.
    h1.run(&[
        "curl",
        "--silent",
        "--max-time",
        "1",
        &format!("telnet://{ip}:3306"),
    ]);
    let blocked = h1.run(&ask);
    assert!(blocked.stderr.contains("is blocked"), "{blocked}");
}
