//! Releases of an application with PostgreSQL, a migration and nginx, and their speed.

use std::time::{Duration, Instant};

use weft_lab::{assert_no_warning, run_command};

use super::{Site, fails, sent_bytes};
use crate::retry::Tally;

const NEED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/need");
/// Packs Debian's PostgreSQL, nginx and busybox into the archive `$0`.
const PACK: &str = r#"root=$0.root; mkdir -p $root/bin $root/etc $root/run $root/var/log/nginx $root/var/lib/nginx; mkdir -m 1777 $root/tmp $root/db
    cp /bin/busybox $root/bin; chroot $root /bin/busybox --install -s /bin
    printf 'root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n' >$root/etc/passwd
    printf 'root:x:0:\nnogroup:x:65534:\n' >$root/etc/group
    bin=$(ls -d /usr/lib/postgresql/*/bin | tail -n 1); programs="$bin/postgres $bin/initdb $bin/psql /usr/sbin/nginx"
    for program in $programs; do ln -s $program $root/bin; done
    cp -r --parents --dereference -t $root $programs $bin/../lib/plpgsql.so $bin/../lib/dict_snowball.so \
        /usr/share/postgresql /usr/share/zoneinfo/UTC $(ldd $programs | grep -o ' /lib[^ ]*\|/lib64/[^ ]*' | sort -u)
    tar -C $root -cf $0 ."#;

const FILE: &str = r#"
x-weft: { hosts: [h1, h2, h3] }
x-one: &one { placement: { constraints: [node.hostname == h1] } }
services:
  db:
    image: debian-parts
    user: nobody
    command: [sh, -c, 'test -d /db/1 || initdb -U shop /db/1; echo host all all all trust >/db/1/pg_hba.conf; exec postgres -D /db/1 -h \* -k /tmp']
    healthcheck: { test: 'psql -h 127.0.0.1 -U shop postgres -c ""', interval: 3s, start_period: 1m }
    volumes: ['data:/db']
    deploy: *one
  migrate:
    build: .
    command: [psql, -v, ON_ERROR_STOP=1, -f, /app/schema.sql]
    depends_on: { db: { condition: service_healthy } }
    deploy: *one
  web:
    build: .
    init: true
    depends_on: { migrate: { condition: service_completed_successfully } }
    deploy: { mode: global, endpoint_mode: vip, placement: { constraints: [node.hostname != h1] }, update_config: { monitor: 2s } }
  proxy:
    image: debian-parts
    command: [nginx, -c, /conf/nginx.conf]
    volumes: ['./conf:/conf:ro']
    ports: ['8080:80']
    depends_on: [web]
    deploy: { mode: global, placement: { constraints: [node.hostname != h3] }, update_config: { monitor: 2s } }
volumes: { data: {} }
"#;
const DOCKERFILE: &str = r#"FROM debian-parts
ENV PGHOST=db PGUSER=shop PGDATABASE=postgres
CMD ["sh", "/app/start"]
COPY app /app"#;
const SERVE: &str = "exec httpd -f -p 0.0.0.0:80 -h /app";

/// Each release writes to a column that only its own migration adds.
fn write_release(site: &Site<3>, release: u32) {
    let schema = format!(
        "create table if not exists orders (); alter table orders add if not exists c{release} int;"
    );
    let page = format!(
        "#!/bin/sh\npsql -qc 'insert into orders (c{release}) values (1)' || exec printf 'Status: 500 No\\r\\n\\r\\n'
printf 'Content-Type: text/plain\\r\\n\\r\\n{release}'"
    );
    let proxy = format!(
        "# {}\ndaemon off; events {{}} http {{ access_log off; server {{ listen 80; location / {{
proxy_pass http://web; proxy_next_upstream off; }} }} }}",
        release / 5
    );
    site.write("app/schema.sql", &schema);
    site.write("app/cgi-bin/index.cgi", &page);
    site.write("app/start", SERVE);
    site.write("conf/nginx.conf", &proxy);
    site.sh("chmod +x app/cgi-bin/index.cgi").ok();
}

#[test]
#[ignore = "takes ten minutes"]
fn twenty_releases_fail_no_request_and_lose_no_row() {
    let need = [NEED, "postgresql", "nginx:nginx-light"].map(str::to_owned);
    run_command(&need, &[], &[], Duration::from_secs(900)).ok();
    let site = Site::<3>::new("deploy-twenty");
    let laptop = site.laptop.0.host();
    let archive = laptop.dir().join("parts.tar").display().to_string();
    laptop.run(&["sh", "-ec", PACK, &archive]).ok();
    let import = [
        "docker",
        "import",
        "--change",
        "ENV PATH=/bin",
        "-",
        "debian-parts",
    ];
    site.laptop
        .0
        .run_with(&import, &std::fs::read(archive).unwrap())
        .ok();

    site.write("compose.yaml", FILE);
    site.write("Dockerfile", DOCKERFILE);
    write_release(&site, 0);
    site.deploy("");
    let client = site.lab.client("client", &site.lab.subnet("o"));
    let target = format!("h3={}:8080", site.servers[2].host().v4());
    let mut clients = client.spawn_tool("knock", &["knock", &target]);
    clients.wait_for("ready", Duration::from_secs(10));

    for release in 1..=20 {
        write_release(&site, release);
        let (path, text, symptom) = match release {
            3 => ("app/start", "echo no config; exit 3", "no config"),
            7 => ("app/schema.sql", "nonsense;", "syntax error"),
            11 => ("conf/nginx.conf", "nonsense;", "unknown directive"),
            14 => (
                "app/start",
                "sleep 1; echo out of memory; exit 137",
                "out of memory",
            ),
            18 => ("app/start", "echo hanging; exec sleep 1000", "hanging"),
            _ => {
                site.deploy("");
                continue;
            }
        };
        site.write(path, text);
        fails(
            &site.sh("weft deploy --dependency-timeout 20s"),
            &[symptom, "--back"],
        );
        site.deploy("--back");
    }

    let tally = Tally::of(clients).remove(0);
    println!("{tally:?}");
    assert!(
        tally.refused.is_empty() && tally.broken.is_empty(),
        "{tally:?}"
    );
    let count = "weft compose exec -T db psql -h 127.0.0.1 -U shop postgres -Atc 'select count(*) from orders'";
    assert_eq!(site.sh(count).ok(), tally.requests.to_string());
    assert_no_warning(&site.servers[0].status());
}

/// Prints the times of `weft deploy`, and of the commands that it replaces.
#[test]
#[ignore = "a measurement"]
fn measure_release_beside_save_and_copy() {
    let site = Site::<3>::new("deploy-measure");
    let file = "x-weft: { hosts: [h1, h2, h3] }
services: { web: { image: app, build: ., restart: always, stop_signal: SIGKILL, deploy: { mode: global } } }";
    site.write("compose.yaml", file);
    site.write(
        "Dockerfile",
        "FROM base\nCOPY ballast /ballast\nCOPY version /version",
    );
    site.write("version", "0");
    site.sh("head -c 120M /dev/urandom >ballast").ok();
    let by_hand = "docker compose build
        for host in h1 h2 h3; do docker save app | ssh $host docker load; scp compose.yaml $host:; done
        weft --on h1,h2,h3 compose -p plain up -d --no-build";
    site.sh(by_hand).ok();
    site.deploy("");

    let seconds = |script: &str| {
        let start = Instant::now();
        site.sh(script).ok();
        start.elapsed().as_secs_f64()
    };
    let laptop = site.laptop.0.host();
    for link in ["unlimited", "100mbit"] {
        if link != "unlimited" {
            let limit =
                format!("tc qdisc replace dev eth0 root tbf rate {link} burst 256kb latency 50ms");
            laptop.run(&["sh", "-ec", &limit]).ok();
        }
        for round in 1..=3 {
            site.write("version", &format!("{link} {round}"));
            let deploy = seconds("weft deploy --json >../report");
            let sent = sent_bytes(&site.sh("cat ../report").json());
            let unchanged = seconds("weft deploy");
            site.write("version", &format!("{link} {round} by hand"));
            let plain = seconds(by_hand);
            println!(
                "{link}: deploy {deploy:.1} s, {sent:?} bytes; by hand {plain:.1} s; unchanged {unchanged:.1} s"
            );
        }
    }
}
