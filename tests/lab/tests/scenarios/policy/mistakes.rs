//! weft points out rules that the user probably does not want.

use weft_lab::Lab;

#[test]
fn apply_names_the_reason_why_a_new_rule_selects_nothing() {
    let lab = Lab::new("policy-typos");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);
    let _containers = [
        host.serve_with("app", &["--label", "tier=web"]),
        host.serve("db", &[]),
    ];

    for (line, cause) in [
        ("allow tier=web db:80", ""),
        (
            "allow tier=\"web\" db:80",
            "quotes count as part of a label",
        ),
        ("allow db tier=\"web\"", "quotes count as part of a label"),
        ("allow tier=web\u{200b} db:80", "U+200B"),
        ("allow tier=web dbb:80", "did you mean db?"),
        ("allow tier=WEB db:80", "did you mean tier=web?"),
        ("allow tier=web cache:80", "cache selects no container"),
    ] {
        let output = host.weft_with(&["policy", "apply", "-"], line.as_bytes());
        assert!(
            output.is_ok() && output.stderr.contains(cause),
            "{line}: {output}"
        );
        assert_eq!(
            output.stderr.is_empty(),
            cause.is_empty(),
            "{line}: {output}"
        );
    }
}

#[test]
fn a_refused_client_of_another_network_is_only_a_comment() {
    let lab = Lab::new("policy-stranger");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);
    host.weft(&["network", "create", "blue"]).ok();
    let db = host.serve("db", &[]);
    let _web = host.serve("web", &[]);
    let stranger = host.serve_in("blue", "stranger");
    host.publish_web();
    host.weft(&["policy", "watch", "default"]).ok();

    let services = host.weft(&["service", "ls", "--json"]).json();
    let vip = services[0]["vip"].as_str().unwrap();
    stranger.ask("tcp", &format!("{vip}:80")).ok();
    assert!(!stranger.ask("tcp", &format!("{}:80", db.ip())).is_ok());

    let suggest = || host.weft(&["policy", "suggest", "default"]).ok();
    lab.wait("both are recorded", 30, || {
        super::suggested_rules(&suggest()).len() == 2
    });
    let output = suggest();
    assert_eq!(
        super::suggested_rules(&output),
        [
            "# weft policy allow stranger db:80",
            "allow stranger web:80"
        ]
    );
    assert!(output.contains("refused, because"), "{output}");
}

#[test]
fn enforcing_another_network_names_the_one_of_the_server() {
    let lab = Lab::new("policy-other-network");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);
    let notes = |command: &str| {
        let out = host.paste(command);
        assert!(out.is_ok(), "{out}");
        out.stderr
    };
    notes("weft network create shop");
    let _containers = ["web", "db"].map(|name| host.serve_in("shop", name));

    let advice = "weft policy enforce shop";
    assert_eq!(notes("weft policy allow web db:80"), "");
    for command in ["weft policy enforce default", "weft policy allow web db:81"] {
        let text = notes(command);
        assert!(text.ends_with(&format!("{advice}\n")), "{command}: {text}");
    }
    assert_eq!(notes(advice), "");
}
