//! Names and labels are text from users, images and other programs. No text may change a packet
//! filter rule.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use weft_kernel::filter::{Guard, host_filter, netns_filter};
use weft_model::Label;
use weft_model::host::LocalFacts;
use weft_model::view::View;

use crate::looked_up::as_rules;
use crate::reach::fixed;
use crate::reach::journey::remembered;
use crate::reach::views::{HOSTS, views};

/// Names per cluster, and clusters.
const NAMES: usize = 25;
const CASES: u32 = 400;

/// All rules of a host.
fn rules(view: &View) -> String {
    let local = LocalFacts {
        ipv6: true,
        ..LocalFacts::from_view(view)
    };
    let balance = weft_lb::plan(view, &local);
    let memory = remembered(view, &balance);
    let parts = [
        netns_filter(view, &local, Some(&memory)),
        host_filter(view, &local, &Guard::default()),
        weft_lb::netns_fragment(&balance),
        weft_lb::host_fragment(&balance),
    ];
    parts.map(|part| part.to_string()).concat() + &as_rules(&balance)
}

fn text() -> impl Strategy<Value = String> {
    let statements: &[&str] = &[
        "drop",
        "accept",
        "flush ruleset",
        "a; flush ruleset",
        "a\"; accept; \"",
        "}\nflush ruleset\n",
        "$(reboot)",
        "@base_legs4",
        "wv0",
        "10.32.0.1",
        "include \"/etc/shadow\"",
        "a # b",
        "jump base_plain",
        "a\0b",
    ];
    prop_oneof![
        "[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?",
        any::<String>(),
        prop::sample::select(statements).prop_map(str::to_owned),
    ]
}

/// Renames everything. Names that were equal remain equal, because services select containers by
/// name. The texts are also used unchanged, where any text is possible.
fn rename(view: &mut View, texts: &[String]) {
    let mut valid = texts
        .iter()
        .filter_map(|text| Label::near(text).ok())
        .collect::<Vec<_>>();
    valid.sort();
    valid.dedup();
    let mut names = BTreeMap::new();
    let mut renamed = |old: &mut Label| {
        let next = || valid.pop().unwrap_or_else(|| old.clone());
        *old = names.entry(old.clone()).or_insert_with(next).clone();
    };
    // Services keep the order of their names, which decides about a contested port.
    let mut services: Vec<_> = view.services.iter_mut().map(Arc::make_mut).collect();
    services.sort_by(|a, b| b.spec.name.cmp(&a.spec.name));
    for service in services {
        renamed(&mut service.spec.name);
    }
    for endpoint in &mut view.endpoints {
        endpoint.names.iter_mut().for_each(&mut renamed);
        let labels = texts.iter().map(|text| (text.clone(), text.clone()));
        endpoint.labels.extend(labels);
    }
    view.members
        .iter_mut()
        .for_each(|member| renamed(&mut member.name));
    for ((_, closed), text) in view.closed_ports.iter_mut().zip(texts) {
        closed.obstacle = weft_model::objects::Obstacle::Other(text.clone());
    }
}

proptest! {
    #![proptest_config(fixed(CASES))]
    #[test]
    fn ten_thousand_names_change_no_rule(view in views(1..=HOSTS), texts in vec(text(), NAMES)) {
        let mut view = view;
        // Policies select containers by name. Their sets and chains are called by hashes of the
        // names.
        view.rules.clear();
        let mut other = view.clone();
        rename(&mut other, &texts);
        prop_assert_eq!(rules(&other), rules(&view));
    }
}
