//! `weft node rm --stolen`.

use serde_json::json;
use weft_lab::{Host, Lab};

use crate::removal::{nodes, unowned};

/// Returns the command at the end of the first line that advises one with this flag.
pub(crate) fn advised<'a>(text: &'a str, flag: &str) -> &'a str {
    let mut commands = text
        .lines()
        .filter_map(|line| Some(&line[line.rfind("weft node rm")?..]));
    commands
        .find(|command| command.ends_with(flag))
        .expect(text)
}

/// Whether a member takes the invitation for one of its cluster. A new host would get no answer,
/// and wait for its timeout.
fn recognizes(member: &Host, invitation: &str) -> bool {
    member.join_with(invitation).is_ok()
}

#[test]
fn a_stolen_host_loses_access_and_the_remaining_risks_are_listed() {
    let lab = Lab::new("stolen");
    let subnet = lab.subnet("a");
    let hosts = ["h1", "off", "stolen", "invited"].map(|name| lab.host(name, &subnet));
    let [h1, off, stolen, invited] = &hosts;
    lab.cluster(&hosts[..3]);
    invited.join(stolen);
    lab.wait_members(&hosts);
    let invitation = h1.token(&["--reusable"]);
    let (web, client) = (h1.serve("web", &[]), stolen.serve("client", &[]));
    let connects = || client.pings(&web.ip().to_string());
    lab.wait("the containers connect", 20, connects);
    off.weft(&["down"]).ok();

    let text = h1
        .weft(&["node", "rm", "stolen", "--stolen", "--force"])
        .ok();
    for part in [
        "replaced the cluster's secret; earlier invitations are invalid\n",
        "* stolen invited these hosts, which get the new secret: invited\n",
        "may still obey the thief: off\n",
    ] {
        assert!(text.contains(part), "{text}");
    }
    assert_eq!(text.matches("\n* ").count(), 3, "{text}");
    h1.paste(text.lines().last().unwrap()).ok();
    assert_eq!(nodes(h1), ["h1", "invited", "off"]);
    assert!(!connects());

    stolen.weft(&["reset", "--yes"]).ok();
    let error = stolen.join_with(&invitation).fails_with(1);
    assert!(error.contains("secret was replaced"), "{error}");
}

#[test]
fn a_majority_frees_a_stolen_host_s_addresses_and_json_has_the_report() {
    let lab = Lab::new("stolen-json");
    let [h1, _h2, h3] = lab.trio();
    assert_eq!(h1.weft(&["node", "ls", "--json"]).json()[0]["voters"], 3);
    let expected = json!({
        "node": h3.status()["node"],
        "name": "h3",
        "stolen": {"invited": [], "older": [], "waiting_for": [], "sealed": true, "kubernetes": false},
    });

    let removal = h1.weft(&["node", "rm", "h3", "--stolen", "--json"]);
    assert_eq!(removal.stderr, "");
    assert_eq!(removal.json(), expected);
    assert_eq!(unowned(&h1), 0);
}

#[test]
fn a_plain_removal_advises_stolen_which_works_for_the_removed_host() {
    let lab = Lab::new("stolen-later");
    let [h1, h2, _h3] = lab.trio();
    let invitation = h1.token(&["--reusable"]);

    let removal = h1.weft(&["node", "rm", "h3"]);
    assert!(
        removal.is_ok() && removal.stderr.contains("the cluster's secret"),
        "{removal}"
    );
    assert!(recognizes(&h2, &invitation));

    let by_id = h1.paste(advised(&removal.stderr, "--stolen")).ok();
    lab.wait("the invitation is invalid", 20, || {
        !recognizes(&h2, &invitation)
    });
    let by_name = h2.weft(&["node", "rm", "h3", "--stolen"]).ok();
    for text in [by_id, by_name] {
        assert!(text.starts_with("removed h3 "), "{text}");
        assert_eq!(text.matches("\n* ").count(), 1, "{text}");
    }
    assert_eq!(nodes(&h1), ["h1", "h2"]);
}

#[test]
fn one_of_two_hosts_replaces_the_secret_although_the_addresses_stay_blocked() {
    let lab = Lab::new("stolen-pair");
    let [h1, h2] = lab.pair();
    let invitation = h2.token(&["--reusable"]);
    h1.isolate();
    lab.wait("h1 is down", 20, || h2.alive() == 1);

    let text = h2.weft(&["node", "rm", "h1", "--stolen"]).ok();
    assert!(!recognizes(&h2, &invitation));
    assert_eq!(nodes(&h2), ["h2"]);
    assert_ne!(unowned(&h2), 0);

    h2.paste(advised(&text, "--force")).ok();
    assert_eq!(unowned(&h2), 0);
}
