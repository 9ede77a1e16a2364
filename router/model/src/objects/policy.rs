//! Policy rules. A rule allows traffic that separate networks, internal ones or an enforced policy
//! would refuse.
//!
//! A rule is identified by its text, so the same rule written on both sides of a split exists once.
//! It selects containers by name or label, not by address, because addresses change.

mod domain;
mod selector;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::domain::{Domain, DomainError};
pub use self::selector::{RuleError, Selector, Servers, ServersByPort, read_allow_from};
use super::Kind;
use crate::digest::sha256;
use crate::shell::ShellCommand;
use crate::{Label, NetworkName, NodeName, command};

/// Label of a container with the clients that it admits, such as `web:5432, tier=job`. The port is
/// the container's own.
pub const ALLOW_FROM_LABEL: &str = "weft.allow-from";

/// Allows connections from some containers to others.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    pub from: Selector,
    pub to: Servers,
}

/// Treatment of a network's traffic that no rule allows. Later variants are stricter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PolicyMode {
    /// Containers of one network reach each other.
    #[default]
    Off,
    /// Like `Off`, but traffic that `Enforce` would refuse is recorded.
    Watch,
    /// It is refused, except DNS, traffic to and from hosts, and clients of published ports.
    Enforce,
}

/// Request to change the mode of a network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ModeSpec {
    pub network: NetworkName,
    pub mode: PolicyMode,
}

/// One change of the policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PolicyChange {
    Allow(Rule),
    Remove(Rule),
    Mode(ModeSpec),
}

/// Request to make all of these changes, or none. The answer has a [`RuleRow`] for each rule that
/// is added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PolicyChanges {
    pub changes: Vec<PolicyChange>,
    /// Only check them.
    #[serde(default)]
    pub dry_run: bool,
    /// Accept rules that can never match, with a warning. Exported files may have them.
    #[serde(default)]
    pub lenient: bool,
}

/// A row of `weft policy ls`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleRow {
    #[serde(flatten)]
    pub rule: Rule,
    /// Number of containers that the rule now selects as clients.
    pub clients: usize,
    /// Number of containers that the clients may connect to.
    pub servers: usize,
    /// Networks of these containers that don't enforce the policy, while another network does.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unenforced: BTreeSet<NetworkName>,
    /// Why the rule can never match, and what would.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Reasons why the rule has no effect yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// Clients that a container admits by its [`ALLOW_FROM_LABEL`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclarationRow {
    pub container: Label,
    /// Name of its host.
    pub node: NodeName,
    /// Value of the label.
    pub clients: String,
    /// Its host may not change the policy, so clients in internal and enforced networks still need
    /// a rule.
    pub limited: bool,
}

/// Answer of `weft policy ls`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyView {
    pub rules: Vec<RuleRow>,
    /// Mode of each network.
    pub networks: Vec<ModeSpec>,
    #[serde(default)]
    pub declarations: Vec<DeclarationRow>,
}

/// Connections that no rule allows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnmatchedRow {
    /// A rule that would allow them.
    #[serde(flatten)]
    pub rule: Rule,
    /// Labels of its metric, if they differ from the rule. They omit a project that was the only
    /// one with the name when the row began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counted_as: Option<Rule>,
    /// Networks of both ends.
    pub networks: BTreeSet<NetworkName>,
    pub connections: u64,
    /// Time of the last one, in seconds since 1970.
    pub last: u64,
    /// An end has no name, so the rule selects its whole network.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unnamed: bool,
    /// The client is in another network than the server, and all its connections were refused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refused: bool,
}

/// Answer of `weft policy suggest`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suggestions {
    pub rules: Vec<UnmatchedRow>,
    /// Hosts that did not answer, with the reason.
    pub silent: BTreeMap<String, String>,
    /// When this host began to record each network, in seconds since 1970.
    #[serde(default)]
    pub since: BTreeMap<NetworkName, u64>,
}

/// Answer of `weft policy explain`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    pub allowed: bool,
    pub text: String,
    /// Command that allows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair: Option<String>,
    /// Checks that were left out, and other limits of the answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

impl Rule {
    /// Kind of its record. Forms that 0.3.0 refuses have their own.
    pub fn kind(&self) -> Kind {
        match self.released_form() {
            Some(_) => Kind::RULE,
            None => Kind::EXTENDED_RULE,
        }
    }

    /// Key of its record. 0.3.0 reads an underscore as a hyphen, and must compute the same key.
    pub fn key(&self) -> Vec<u8> {
        let released = self.released_form();
        let Self { from, to } = released.unwrap_or_else(|| self.widened());
        let text = format!("{} {}", from.stored(), to.stored());
        // Two names can be longer than a key.
        sha256(text.as_bytes())[..16].to_vec()
    }

    /// Returns a stored rule as a user would type it: with `*/web` for a name that covers all
    /// applications, and with a bare name for one that is not bound yet.
    pub fn shown(&self) -> Self {
        self.with_ends([self.from.shown(), self.to.at.shown()])
    }

    /// Returns the rule in the text of its record, which 0.7.0 enforces.
    pub fn widened(&self) -> Self {
        self.with_ends(self.ends().map(Selector::widened))
    }

    /// Returns the last field of its record: for each end, whether it is narrower than its text.
    /// The field is absent if neither is.
    pub(super) fn tail(&self) -> Vec<u8> {
        let is_narrow = self.ends().map(|end| *end != end.widened());
        match is_narrow {
            [false, false] => Vec::new(),
            _ => is_narrow.map(u8::from).to_vec(),
        }
    }

    /// Returns the rule of a record with this text and this [`Self::tail`].
    pub(super) fn with_tail(&self, tail: &[u8]) -> Self {
        let end = |nth: usize| {
            let wide = self.ends()[nth];
            let narrow = wide.narrowed().filter(|_| tail.get(nth) == Some(&1));
            narrow.unwrap_or_else(|| wide.clone())
        };
        self.with_ends([end(0), end(1)])
    }

    /// Returns its clients and its destination.
    pub fn ends(&self) -> [&Selector; 2] {
        [&self.from, &self.to.at]
    }

    /// Returns a rule with the same ports.
    pub fn with_ends(&self, [from, at]: [Selector; 2]) -> Self {
        let ports = self.to.ports;
        Self {
            from,
            to: Servers { at, ports },
        }
    }

    /// Returns the command `weft policy VERB` for the rule, ready for a shell.
    pub fn command(&self, verb: &str) -> ShellCommand {
        command!("weft policy {} {} {}", verb, self.from, self.to)
    }

    fn released_form(&self) -> Option<Self> {
        Some(Self {
            from: self.from.released_form()?,
            to: Servers {
                at: self.to.at.released_form()?,
                ports: self.to.ports,
            },
        })
    }
}

impl ServersByPort {
    /// Returns a rule for each port.
    pub fn rules(self, from: &Selector) -> Vec<Rule> {
        self.0
            .into_iter()
            .map(|to| Rule {
                from: from.clone(),
                to,
            })
            .collect()
    }
}

/// The words after `weft policy`.
impl fmt::Display for PolicyChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Allow(rule) => write!(f, "allow {rule}"),
            Self::Remove(rule) => write!(f, "rm {rule}"),
            Self::Mode(ModeSpec { network, mode }) => write!(f, "{mode} {network}"),
        }
    }
}

/// The words after `weft policy allow`.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.from, self.to)
    }
}

impl fmt::Display for PolicyMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Watch => "watch",
            Self::Enforce => "enforce",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Proto;
    use crate::objects::Span;

    fn read(from: &str, to: &str) -> Result<Rule, RuleError> {
        Ok(Rule {
            from: from.parse()?,
            to: to.parse()?,
        })
    }

    #[test]
    fn a_rule_is_written_as_it_is_typed() {
        for (from, to, written) in [
            ("web", "db:5432", "web db:5432"),
            ("Shop_Web", "db.weft.internal:5432/tcp", "shop-web db:5432"),
            ("tier=web", "tier=cache:6379", "tier=web tier=cache:6379"),
            (
                "network=blue",
                "sip:10000-10100/udp",
                "network=blue sip:10000-10100/udp",
            ),
            (
                "api.example.com",
                "image=registry:v2",
                "api.example.com image=registry:v2",
            ),
            ("web", "203.0.113.7/24:443", "web 203.0.113.0/24:443"),
            ("web", "203.0.113.7", "web 203.0.113.7"),
            (
                "web",
                "[2001:db8::/32]:53/udp",
                "web [2001:db8::/32]:53/udp",
            ),
            ("web", "2001:db8::1", "web 2001:db8::1"),
            ("ci", "*.GitHub.com.:443", "ci *.github.com:443"),
            ("my_app.shop", "a_b.test", "my-app.shop a_b.test"),
            (
                "network=blue,web",
                "tier=db,env=prod:5432",
                "web,network=blue env=prod,tier=db:5432",
            ),
            ("crawler", "@internet:80", "crawler @internet:80"),
            ("web", "@host/H2:5432", "web @host/h2:5432"),
            ("@host/H2", "db:5432", "@host/h2 db:5432"),
            ("Web@prod", "db@test:53/udp", "web@prod db@test:53/udp"),
            ("weft.host=*", "db", "@host/* db"),
            ("*/Web", "*/db:53/udp", "*/web */db:53/udp"),
            ("*/web,a=b", "db,weft.unbound=true:80", "web,a=b db:80"),
        ] {
            let rule = read(from, to).unwrap();
            assert_eq!(rule.to_string(), written);
            let json = serde_json::to_string(&rule).unwrap();
            assert_eq!(serde_json::from_str::<Rule>(&json).unwrap(), rule);
        }
    }

    #[test]
    fn texts_that_select_nothing_are_refused_with_the_reason() {
        for (from, to, why) in [
            ("10.32.0.5", "db", "a client is a container"),
            ("[2001:db8::]", "db", "a client is a container"),
            ("web", "db:http", "\"http\" is no port"),
            ("web", "db:0", "\"0\" is no port"),
            ("web", "db:90-80", "\"90-80\" is no port"),
            ("web@prod,a=b", "db", "no further condition"),
            ("tier=", "db", "a label is KEY=VALUE"),
            ("a b", "db", "may contain only letters"),
            ("", "db", "can't be empty"),
            ("network=", "db", "can't be empty"),
            ("@internet", "db", "a client is a container"),
            ("*.example.com", "db", "a client is a container"),
            ("web", "https://api.example.com", "is a URL"),
            ("web", "203.0.113.0/33:80", "the prefix length"),
            ("web", "*", "use @internet"),
            ("web", "api*.example.com", "is no DNS name"),
            ("web", "*.weft.internal", "use network=NAME"),
            ("web,job", "db", "write a rule for each"),
            ("web", "tier=a,tier=b:80", "write a rule for each"),
        ] {
            let error = read(from, to).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn only_new_forms_have_the_new_kind_of_record() {
        for (from, to, kind) in [
            ("internet", "db.blue", Kind::RULE),
            ("@a=b", "*=c", Kind::RULE),
            ("@host/h2", "db", Kind::RULE),
            ("web", "a_b.example.com", Kind::RULE),
            ("web", "_sip._tcp.example.com", Kind::EXTENDED_RULE),
            ("web", "*.example.com", Kind::EXTENDED_RULE),
            ("web,a=b", "db", Kind::EXTENDED_RULE),
            ("web", "@internet", Kind::EXTENDED_RULE),
            ("web", "@host/h2", Kind::EXTENDED_RULE),
        ] {
            assert_eq!(read(from, to).unwrap().kind(), kind, "{from} {to}");
        }
        let key = |to| read("web", to).unwrap().key();
        assert_eq!(key("a_b.example.com"), key("a-b.example.com"));
    }

    #[test]
    fn each_listed_port_becomes_a_rule() {
        let to: ServersByPort = "*.example.com:443,53/udp".parse().unwrap();
        let rules = to.rules(&"ci".parse().unwrap());
        let commands: Vec<String> = rules
            .iter()
            .map(|rule| rule.command("rm").to_string())
            .collect();
        let wanted =
            ["443", "53/udp"].map(|port| format!("weft policy rm ci '*.example.com:{port}'"));
        assert_eq!(commands, wanted);
    }

    #[test]
    fn a_label_lists_clients_with_ports() {
        let read = read_allow_from("web:5432, tier=job,").unwrap();
        let span = Span::new(Proto::Tcp, 5432, 1);
        let [web, job] = ["web", "tier=job"].map(|text| text.parse().unwrap());
        assert_eq!(read, [(web, Some(span)), (job, None)]);
        let hosts = read_allow_from("@host/*:5432").unwrap();
        assert_eq!(hosts, [(Selector::FromHost(None), Some(span))]);
        assert!(read_allow_from("10.0.0.0/8").is_err());
    }
}
