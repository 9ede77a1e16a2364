//! Parses the output of `iptables-save`, the only stable form of iptables-legacy rules.

use super::packet::{IPTABLES_UNTRACKED, STATE_DNAT, STATE_ESTABLISHED, STATE_NEW};
use super::ranges::Ranges;
use super::table::{Base, Hook, Table, TableFamily};
use super::{Chains, Expression, Field, Rule, Verdict, padded_name};

/// Extensions whose conditions are all in their options.
const KNOWN_MATCHES: [&str; 7] = [
    "addrtype",
    "comment",
    "conntrack",
    "multiport",
    "state",
    "tcp",
    "udp",
];

/// Parses the table `filter`. Lines that are neither chains nor rules are ignored.
pub(crate) fn parse(family: TableFamily, text: &str) -> Table {
    let mut rules = Chains::default();
    let mut bases = Vec::new();
    for line in text.lines() {
        let words = words(line);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        match words[..] {
            [chain, policy, ..] if chain.starts_with(':') => {
                let name = chain[1..].to_owned();
                rules.chains.insert(name.clone(), Vec::new());
                let hook = match name.as_str() {
                    "INPUT" => Hook::Input,
                    "FORWARD" => Hook::Forward,
                    "OUTPUT" => Hook::Output,
                    _ => continue,
                };
                bases.push(Base {
                    name,
                    hook,
                    drops: policy == "DROP",
                    reroutes: false,
                });
            }
            ["-A", chain, ref rest @ ..] => {
                let expressions = expressions(rest, &rules);
                let chain = rules.chains.entry(chain.to_owned()).or_default();
                chain.push(Rule {
                    handle: chain.len() as u64 + 1,
                    comment: None,
                    expressions,
                });
            }
            _ => {}
        }
    }
    Table {
        family,
        name: "filter".to_owned(),
        is_legacy: true,
        rules,
        bases,
    }
}

/// Splits a line into words. Comments and the like are in quotes.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut is_quoted = false;
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match character {
            '"' => is_quoted = !is_quoted,
            ' ' if !is_quoted => words.push(String::new()),
            _ => {
                let escaped = if character == '\\' {
                    characters.next()
                } else {
                    None
                };
                let last = words.last_mut().expect("there is always one");
                last.push(escaped.unwrap_or(character));
            }
        }
    }
    words
}

/// Translates a rule. All chains are declared before the first rule.
fn expressions(words: &[&str], known: &Chains) -> Vec<Expression> {
    let mut expressions = Vec::new();
    let mut rest = words.iter().copied();
    let mut is_not = false;

    while let Some(word) = rest.next() {
        let mut value = || rest.next().unwrap_or_default();
        match word {
            "!" => {
                is_not = true;
                continue;
            }
            // Some extensions, such as `rpfilter`, are a condition without any option.
            "-m" => expressions
                .extend((!KNOWN_MATCHES.contains(&value())).then_some(Expression::Assumed)),
            "--comment" | "--limit" | "--limit-burst" => drop(value()),
            "-i" => expressions.extend(Expression::equals(Field::In, device(value()), is_not)),
            "-o" => expressions.extend(Expression::equals(Field::Out, device(value()), is_not)),
            "-p" => expressions.extend(Expression::equals(
                Field::Protocol,
                protocol(value()),
                is_not,
            )),
            "-s" => expressions.push(network(Field::Source, value(), is_not)),
            "-d" => expressions.push(network(Field::Destination, value(), is_not)),
            "--dport" | "--dports" => expressions.push(ports(Field::Port, value(), is_not)),
            "--ctorigdstport" => expressions.push(ports(Field::OriginalPort, value(), is_not)),
            "--state" | "--ctstate" => {
                expressions.extend(Expression::states(states(value()), is_not))
            }
            "--ctdir" => expressions.extend(Expression::equals(
                Field::Direction,
                vec![0],
                value() == "REPLY",
            )),
            "--dst-type" => {
                let has_local = value().split(',').any(|kind| kind == "LOCAL");
                expressions.extend(Expression::destination_types(has_local, is_not))
            }
            "--rt-type" => expressions.push(Expression::never()),
            "--match-set" if is_not => expressions.push(Expression::NotListed),
            "-j" | "-g" => {
                // The target's own options follow.
                expressions.extend(verdict(word, value(), known).map(Expression::Verdict));
                break;
            }
            _ if word.starts_with('-') => expressions.push(Expression::Unknown),
            _ => {}
        }
        is_not = false;
    }
    expressions
}

fn network(field: Field, text: &str, is_negated: bool) -> Expression {
    text.parse()
        .map_or(Expression::Unknown, |net| Expression::Among {
            field,
            values: Ranges::of_net(net),
            is_negated,
        })
}

/// Translates the states that weft's packets can have.
fn states(list: &str) -> u32 {
    let bits = list.split(',').map(|state| match state {
        "NEW" => STATE_NEW,
        "ESTABLISHED" => STATE_ESTABLISHED,
        "DNAT" => STATE_DNAT,
        "UNTRACKED" => IPTABLES_UNTRACKED,
        _ => 0,
    });
    bits.sum()
}

/// A trailing plus sign matches any suffix.
fn device(name: &str) -> Vec<u8> {
    match name.strip_suffix('+') {
        Some(start) => start.as_bytes().to_vec(),
        None => padded_name(name),
    }
}

/// Translates a protocol name. Unknown protocols become 255, which is reserved: weft's ports only
/// use TCP and UDP.
fn protocol(name: &str) -> Vec<u8> {
    let number = match name {
        "tcp" => 6,
        "udp" => 17,
        other => other.parse().unwrap_or(255),
    };
    vec![number]
}

fn port_range(range: &str) -> Option<(u16, u16)> {
    let (from, to) = range.split_once(':').unwrap_or((range, range));
    Some((from.parse().ok()?, to.parse().ok()?))
}

fn ports(field: Field, list: &str, is_negated: bool) -> Expression {
    let ports: Option<Vec<_>> = list.split(',').map(port_range).collect();
    ports.map_or(Expression::Unknown, |ports| {
        Expression::ports(field, &ports, is_negated)
    })
}

/// Returns `None` if the packet continues with the next rule.
fn verdict(how: &str, target: &str, known: &Chains) -> Option<Verdict> {
    match target {
        "ACCEPT" => Some(Verdict::Accept),
        "NFQUEUE" | "QUEUE" => Some(Verdict::Unknown),
        "DROP" | "REJECT" => Some(Verdict::Drop),
        "RETURN" => Some(Verdict::Return),
        chain if !known.chains.contains_key(chain) => None,
        chain if how == "-g" => Some(Verdict::Goto(chain.to_owned())),
        chain => Some(Verdict::Jump(chain.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::firewall::Packet;
    use crate::firewall::evaluate::Checks;
    use crate::firewall::openings::Openings;

    /// Whether the rules drop all forwarded traffic of containers, and traffic to weft's own port.
    fn closed(rules: &str) -> (bool, bool) {
        let table = parse(TableFamily::Ip, rules);
        let arriving = Packet {
            port: Some((17, 6783)),
            ..Packet::default()
        };
        let input = table.rules.fate(&table.bases[0], &arriving, Checks::Passed);
        (
            !Openings::of(&table, &[], &[]).wanted.is_empty(),
            input.unconsidered_drop().is_some(),
        )
    }

    #[test]
    fn drops_of_iptables_legacy_are_detected() {
        let accepting = "*filter\n:INPUT ACCEPT [0:0]\n:FORWARD ACCEPT [12:3]\n";
        let dropping = "*filter\n:INPUT DROP [0:0]\n:FORWARD DROP [0:0]\n:mine - [0:0]\n";
        let after = |rules: &str| closed(&format!("{dropping}{rules}\nCOMMIT\n"));
        assert_eq!(closed(accepting), (false, false));
        assert_eq!(after(""), (true, true));
        let both = "-A FORWARD -i weft0 -j ACCEPT\n-A FORWARD -o weft0 -j ACCEPT";
        assert_eq!(after(both), (false, true));
        let one = "-A FORWARD ! -i weft+ -j ACCEPT";
        assert_eq!(after(one), (true, true));
        let port = "-A INPUT -j mine\n-A mine -p udp -m udp --dport 6700:6800 -m comment --comment \"a \\\" -j DROP\" -j ACCEPT";
        assert_eq!(after(port), (true, false));
        let others = "-A INPUT -p tcp -m multiport --dports 22,6783 -j ACCEPT\n-A INPUT -s 192.0.2.0/24 -j ACCEPT";
        assert_eq!(after(others), (true, true));
        let last = "-A FORWARD -d 192.0.2.0/24 -j DROP\n-A FORWARD -j LOG --log-prefix \"x \"";
        assert_eq!(closed(&format!("{accepting}{last}")), (false, false));
        let refusing = "-A FORWARD -j REJECT --reject-with icmp-port-unreachable";
        assert_eq!(closed(&format!("{accepting}{refusing}")), (true, false));
    }
}
