//! The daemon undoes other programs' changes of its tables.

use weft_lab::{Host, Lab};

/// Runs nft in the host's namespace, or in weft's.
fn nft(host: &Host, is_inside: bool, command: &str) -> String {
    match is_inside {
        true => host.weft(&["exec", "--", "nft", "-a", command]).ok(),
        false => host.run(&["nft", "-a", command]).ok(),
    }
}

#[test]
fn replaced_rules_and_dormant_tables_are_repaired() {
    let lab = Lab::new("changed-tables");
    let host = lab.host("h1", &lab.subnet("a"));
    let outside = lab.client("outside", &lab.subnet("o"));
    host.up(&["--ipfix", "127.0.0.1:4739"]);
    let _web = host.serve_with("web", &["-p", "8080:80"]);
    let published = format!("{}:8080", host.v4());
    crate::ports::leads_to(&lab, &outside, &published, "web");

    for (is_inside, table, chain) in [
        (false, "inet weft", "base_forward"),
        (true, "inet weft", "base_forward"),
        (true, "inet weft_services", "services"),
        (true, "inet weft_flows", "track"),
    ] {
        let nft = |command: &str| nft(&host, is_inside, command);
        let listed = nft(&format!("list chain {table} {chain}"));
        let last = listed.lines().rfind(|line| line.contains("# handle"));
        let handle = last.unwrap().rsplit(' ').next().unwrap();
        let replace = format!("replace rule {table} {chain} handle {handle} tcp dport 4711 drop");
        let sleep = format!("add table {table} {{ flags dormant; }}");

        for (damage, trace) in [(replace, "dport 4711"), (sleep, "dormant")] {
            // Once a pass has ended, the daemon knows the rules that it has written.
            host.weft(&["policy", "off", "default"]).ok();
            nft(&damage);
            lab.wait(&format!("weft undoes: {damage}"), 20, || {
                !nft(&format!("list table {table}")).contains(trace)
            });
            crate::ports::leads_to(&lab, &outside, &published, "web");
        }
    }
}
