//! The recipe of docs/https.md, with Debian's Caddy and a local certificate authority.

use weft_lab::{Engine, Host, Lab};

use crate::engines::projects::Project;

const PAGE: &str = include_str!("../../../../../docs/https.md");
const SITE: &str = "shop.example.com";

/// Returns the page's first code block in this language.
fn block(language: &str) -> &'static str {
    let (_, rest) = PAGE.split_once(&format!("```{language}\n")).unwrap();
    rest.split("```").next().unwrap()
}

/// Adds an image that runs Caddy with these arguments, and keeps its data where the official one
/// does.
fn add_image(docker: &Engine, name: &str, arguments: &str) {
    let import = r#"cd "$0/image"; cp "$1" bin/
        ldd bin/caddy | grep -o '/lib[^ ]*' | xargs -r cp --parents -L -t .
        tar -c . | docker import --change 'ENV PATH=/bin XDG_DATA_HOME=/data XDG_CONFIG_HOME=/config' \
            --change "CMD exec caddy $3" - "$2""#;
    let dir = docker.host().dir().display().to_string();
    let caddy = Host::downloaded("caddy/usr/bin/caddy");
    docker
        .host()
        .run(&["sh", "-ec", import, &dir, &caddy, name, arguments])
        .ok();
}

#[test]
fn every_host_serves_https_and_the_application_learns_the_client_s_address() {
    let lab = Lab::new("https");
    let subnet = lab.subnet("a");
    let hosts = ["host1", "host2"].map(|name| lab.host(name, &subnet));
    let visitor = lab.client("visitor", &lab.subnet("v"));
    let [front, back] = hosts.each_ref().map(|host| Engine::docker(host, &[]));
    add_image(&front, "caddy:2", "run --config /etc/caddy/Caddyfile");
    add_image(
        &back,
        "nginx",
        "respond --listen :80 'for {http.request.header.X-Forwarded-For}'",
    );
    lab.cluster(&hosts);

    // The page names this line for a site without a public name. With it, Caddy asks no other server.
    let caddyfile = block("caddyfile").replacen("{\n", "{\n\ttls internal\n", 1);
    assert!(caddyfile.contains("tls internal") && PAGE.contains("`tls internal`"));
    let projects = hosts
        .each_ref()
        .map(|host| Project::new(host, "site", block("yaml")));
    std::fs::write(hosts[0].dir().join("site/Caddyfile"), caddyfile).unwrap();
    for (prompt, command) in block("sh").lines().filter_map(|line| line.split_once("# ")) {
        projects[usize::from(prompt == "host2")].run(command).ok();
    }

    let read_root = "docker compose exec -T proxy cat /data/caddy/pki/authorities/local/root.crt";
    lab.wait("Caddy has a certificate authority", 30, || {
        projects[0].run(read_root).is_ok()
    });
    let root = visitor.dir().join("root.crt");
    std::fs::write(&root, projects[0].run(read_root).ok()).unwrap();

    for host in &hosts {
        // The request begins in plain HTTP, and follows Caddy's redirection.
        let (address, root) = (host.v4(), root.display());
        let fetch = format!(
            "curl -sS -m 3 --noproxy '*' -L --cacert {root} -w ' at %{{url_effective}}' \
             --resolve {SITE}:80:{address} --resolve {SITE}:443:{address} http://{SITE}/"
        );
        let expected = format!("for {} at https://{SITE}/", visitor.v4());
        let mut out = visitor.paste(&fetch);
        let is_served = lab.becomes_true(30, || {
            out = visitor.paste(&fetch);
            out.stdout == expected
        });
        assert!(is_served, "through {}: {out}", host.name());
    }
}
