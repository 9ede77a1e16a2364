use std::collections::BTreeMap;

use weft_model::objects::{HostPrefix, ListRole, Placement, ServiceState};

use super::*;
use crate::plan::tests::state;

/// The hosts of the service `web`, by name.
#[derive(Default)]
struct Hosts {
    stored: BTreeMap<&'static str, HeldVersion>,
    last_id: u32,
}

fn image(content: u8) -> Image {
    Image {
        hashes: [[content; 8]].into(),
        created: content.into(),
        since: u64::from(content) + 1,
        is_shared: true,
    }
}

impl Hosts {
    fn compare(&self, host: &str, settings: u8) -> Comparison<'_> {
        let others = self.stored.iter().filter(|(name, _)| **name != host);
        let others = others.map(|(_, one)| one);
        let equal = others.clone().filter(|one| one.digest == [settings; 32]);
        Comparison {
            digest: [settings; 32],
            stored: self.stored.get(host),
            others: others.map(|one| &one.version).collect(),
            equal: equal.map(|one| one.version.settings).collect(),
            has_own_file: false,
        }
    }

    fn up(&mut self, host: &'static str, settings: u8, content: u8) -> &mut Self {
        self.last_id += 1;
        let version = Version {
            settings: self.compare(host, settings).settings(self.last_id),
            image: Some(image(content)),
        };
        let stored = HeldVersion {
            version,
            digest: [settings; 32],
            labels: None,
        };
        self.stored.insert(host, stored);
        self
    }

    fn outdated(&self) -> String {
        let mut state = state("web");
        let row = state.services.remove(0);
        let mut layout = Layout::default();
        for (name, stored) in &self.stored {
            let mut row = row.clone();
            row.node = name.parse().unwrap();
            row.state = ServiceState::Running;
            layout.sites.push(Site {
                host: HostPrefix([name.as_bytes()[1]; 8]),
                node: row.node.clone(),
                local: false,
                is_alive: true,
                placement: Some(Placement {
                    role: ListRole::Listed,
                    version: Some(stored.version.clone()),
                    ..Placement::default()
                }),
            });
            state.services.push(row);
        }
        state.layout.services.insert("web".to_owned(), layout);
        outdated(&state, "web").map_or_else(String::new, |one| crate::warning::joined(&one.nodes))
    }
}

#[test]
fn hosts_that_have_missed_the_last_change_are_outdated() {
    let mut hosts = Hosts::default();
    hosts.up("h1", 1, 1).up("h2", 1, 1).up("h3", 1, 1);
    assert_eq!(hosts.outdated(), "");

    assert_eq!(hosts.up("h2", 2, 1).outdated(), "h1 and h3");
    assert_eq!(hosts.up("h1", 1, 1).outdated(), "h1 and h3");
    assert_eq!(hosts.up("h1", 3, 1).outdated(), "h2 and h3");
    assert_eq!(hosts.up("h2", 3, 1).up("h3", 3, 1).outdated(), "");
}

#[test]
fn return_to_an_earlier_image_is_the_latest_change() {
    let mut hosts = Hosts::default();
    hosts.up("h1", 1, 1).up("h2", 1, 1).up("h3", 1, 1);
    hosts.up("h1", 2, 2).up("h2", 2, 2);
    assert_eq!(hosts.up("h1", 1, 1).outdated(), "h2");
    assert_eq!(hosts.up("h2", 1, 1).outdated(), "");
}

#[test]
fn hosts_with_their_own_variables_are_compared_by_their_images() {
    let mut hosts = Hosts::default();
    assert_eq!(hosts.up("h1", 1, 1).up("h2", 2, 1).outdated(), "");
    assert_eq!(hosts.up("h1", 3, 1).outdated(), "");
    assert_eq!(hosts.up("h2", 4, 2).outdated(), "h1");
    assert_eq!(hosts.up("h1", 5, 2).outdated(), "");
}

#[test]
fn job_counts_unless_this_host_has_later_settings() {
    let mut hosts = Hosts::default();
    let is_old = |hosts: &Hosts, settings| {
        let run = hosts.stored["h2"].version.settings;
        hosts.compare("h1", settings).replaces(&run, 99)
    };
    hosts.up("h2", 1, 1);
    assert_eq!([1, 2].map(|one| is_old(&hosts, one)), [false, true]);

    hosts.up("h1", 1, 1).up("h2", 2, 1);
    let verdicts = [1, 2, 3].map(|one| is_old(&hosts, one));
    assert_eq!(verdicts, [false, false, true]);
}

#[test]
fn job_counts_unless_this_host_gets_a_later_image() {
    let mut hosts = Hosts::default();
    let twin = hosts.up("h1", 1, 5).stored.get("h1");
    for (job, new, is_built, is_old) in [
        (5, 5, false, false),
        (5, 8, false, true),
        (8, 8, false, false),
        (9, 8, false, false),
        (4, 5, true, false),
        (4, 8, true, true),
        (5, 8, true, true),
        (7, 8, true, false),
    ] {
        let own = Image {
            is_shared: !is_built,
            ..image(new)
        };
        let verdict = has_old_image(&image(job), &own, twin);
        assert_eq!(verdict, is_old, "{job} {new} {is_built}");
    }
}
