//! Commands in a terminal, which `script` provides.

use weft_lab::{Host, Lab, Out};

pub(crate) fn in_terminal(host: &Host, env: &str, args: &str, typed: &str) -> Out {
    let weft = host.program("weft");
    let line = format!("stty cols 80 rows 24; TERM=xterm NO_COLOR= {env} {weft} {args}");
    host.run_with(&["script", "-qec", &line, "/dev/null"], typed.as_bytes())
}

#[test]
fn tables_fit_states_have_colours_and_a_removal_asks() {
    let lab = Lab::new("terminal");
    let [h1, _h2] = lab.pair();
    let label = "com.example.application=a-shop-with-a-long-name";
    let _all = ["app-c", "app-a", "app-b"].map(|name| h1.serve_with(name, &["--label", label]));

    for args in ["ps", "peers --wide", "node ls", "network ls", "config"] {
        let text = in_terminal(&h1, "NO_COLOR=1", args, "").ok();
        assert!(
            text.lines().all(|line| line.len() <= 80) && !text.contains('\x1b'),
            "{text}"
        );
    }
    let text = in_terminal(&h1, "", "ps", "").ok();
    assert!(
        ["app-a", "app-b", "app-c"]
            .map(|name| text.find(name).unwrap())
            .is_sorted(),
        "{text}"
    );
    assert!(text.contains(label), "{text}");
    assert!(
        in_terminal(&h1, "", "node ls", "")
            .ok()
            .contains("\x1b[32malive")
    );

    h1.paste("weft network create a-long-backend --internal")
        .ok();
    let text = in_terminal(&h1, "", "network ls", "").ok();
    assert!(text.contains("  note: internal"), "{text}");
    assert!(!h1.paste("weft network ls").ok().contains("note"));

    let piped = h1.paste("weft ps | head -n 1 | tr -s ' '").ok();
    assert_eq!(piped, "ENDPOINT NAMES ADDRESS NETWORK NODE PORTS LABELS");
    assert!(!h1.paste("weft node ls").ok().contains('\x1b'));

    let declined = in_terminal(&h1, "", "node rm h2 --force", "n\n");
    assert!(declined.stdout.contains("h2 is running"), "{declined}");
    assert_eq!(h1.status()["nodes"], 2);
    in_terminal(&h1, "", "node rm h2 --force", "y\n").ok();
    assert_eq!(h1.status()["nodes"], 1);
}
