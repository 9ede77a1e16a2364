//! Users who create and delete rules, dotted names and networks. No name is used twice.

use weft_core::node::Command;
use weft_model::Label;
use weft_model::objects::{BoundName, Kind, NameSpec, PolicyChange, Rule, label_key};

use super::Cluster;
use super::commands::{Subject, label};
use crate::ageing::network;
use crate::nodes::some_address;

/// An object that a user may delete later.
pub(super) enum Created {
    Rule(Rule),
    Name(BoundName),
    Network(Label),
}

impl Created {
    fn kind(&self) -> Kind {
        match self {
            Self::Rule(rule) => rule.kind(),
            Self::Name(_) => Kind::MORE_ADDRESSES,
            Self::Network(_) => Kind::NETWORK,
        }
    }

    fn key(&self) -> Vec<u8> {
        match self {
            Self::Rule(rule) => rule.key(),
            Self::Name(name) => name.key(),
            Self::Network(name) => label_key(name),
        }
    }

    fn creation(&self) -> Command {
        match self {
            Self::Rule(rule) => Command::ChangePolicy(vec![PolicyChange::Allow(rule.clone())]),
            Self::Name(name) => Command::AddName(NameSpec {
                name: name.clone(),
                ip: some_address(1),
            }),
            Self::Network(name) => network(name.as_str(), 20),
        }
    }

    fn deletion(self) -> Command {
        match self {
            Self::Rule(rule) => Command::ChangePolicy(vec![PolicyChange::Remove(rule)]),
            Self::Name(name) => Command::RemoveName(name, None),
            Self::Network(name) => Command::RemoveNetwork(name),
        }
    }
}

impl Cluster {
    pub(super) fn create_object(&mut self, host: usize) {
        let name = format!("object-{}", self.next);
        let object = match self.random.range(10) {
            0 if !self.small => Created::Network(label(&name)),
            0..=3 => Created::Name(format!("www.{name}").parse().expect("two labels")),
            _ => Created::Rule(Rule {
                from: name.parse().expect("a name"),
                to: "db".parse().expect("a name"),
            }),
        };

        self.ledger
            .objects
            .create(object.kind(), object.key(), name);
        self.ask(host, Subject::Object, object.creation());
        self.created.push(object);
    }

    /// Deletes one of the objects that the host shows.
    pub(super) fn delete_object(&mut self, host: usize) {
        let shell = self.world.hosts[host].machine.as_ref();
        let Some(catalog) = shell.and_then(|shell| shell.node().catalog()) else {
            return;
        };
        let shown: Vec<usize> = self
            .created
            .iter()
            .enumerate()
            .filter(|(_, object)| {
                catalog
                    .shared_object(object.kind(), &object.key())
                    .is_some()
            })
            .map(|(index, _)| index)
            .collect();

        if let Some(index) = self.one_of(&shown) {
            let object = self.created.swap_remove(index);
            self.ledger.objects.delete(object.kind(), object.key());
            self.ask(host, Subject::Object, object.deletion());
        }
    }

    pub(super) fn check_objects(&mut self) {
        for line in self.ledger.objects.lost(&self.world, &self.able()) {
            self.violation(line);
        }
    }
}
