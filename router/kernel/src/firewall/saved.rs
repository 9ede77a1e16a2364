//! Parses the output of `iptables-save`, the only stable form of iptables-legacy rules.

use std::collections::BTreeSet;

use super::{Chains, Comparison, Expression, Field, Packet, Rule, Verdict, padded_name};

/// The rules of one table.
#[derive(Debug, Default)]
pub(crate) struct Saved {
    rules: Chains,
    /// Chains with policy DROP.
    dropping: BTreeSet<String>,
}

impl Saved {
    /// Parses the text. Lines that are neither chains nor rules are ignored.
    pub(crate) fn read(text: &str) -> Self {
        let mut saved = Self::default();
        for line in text.lines() {
            let words = words(line);
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            match words[..] {
                [chain, policy, ..] if chain.starts_with(':') => {
                    let chain = chain[1..].to_owned();
                    if policy == "DROP" {
                        saved.dropping.insert(chain.clone());
                    }
                    saved.rules.chains.insert(chain, Vec::new());
                }
                ["-A", chain, ref rest @ ..] => {
                    let rule = Rule {
                        handle: 0,
                        comment: None,
                        expressions: expressions(rest, &saved.rules),
                    };
                    let of_chain = saved.rules.chains.entry(chain.to_owned());
                    of_chain.or_default().push(rule);
                }
                _ => {}
            }
        }
        saved
    }

    /// Whether a base chain drops all of these packets.
    pub(crate) fn drops_all(&self, base: &str, packet: &Packet) -> bool {
        let drops = self.dropping.contains(base);
        self.rules.drops_all(base, drops, packet, true).is_some()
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
            "-m" | "--comment" => drop(value()),
            "-i" => expressions.extend(compare(Field::In, is_not, device(value()))),
            "-o" => expressions.extend(compare(Field::Out, is_not, device(value()))),
            "-p" => expressions.extend(compare(Field::Protocol, is_not, protocol(value()))),
            "--dport" | "--dports" if !is_not => expressions.push(ports(value())),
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

fn compare(field: Field, is_not: bool, value: Vec<u8>) -> [Expression; 2] {
    let is = if is_not {
        Comparison::Unequal
    } else {
        Comparison::Equal
    };

    let register = 8;
    let load = Expression::Load {
        to: register,
        field,
    };
    let compare = Expression::Compare {
        register,
        is,
        value,
    };
    [load, compare]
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

fn ports(list: &str) -> Expression {
    let ports: Option<Vec<_>> = list.split(',').map(port_range).collect();
    ports.map_or(Expression::Unknown, Expression::Ports)
}

/// Returns `None` if the packet continues with the next rule.
fn verdict(how: &str, target: &str, known: &Chains) -> Option<Verdict> {
    match target {
        "ACCEPT" | "NFQUEUE" => Some(Verdict::Accept),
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

    /// Whether the rules drop all forwarded traffic of containers, and traffic to weft's own port.
    fn closed(rules: &str) -> (bool, bool) {
        let saved = Saved::read(rules);
        let forwarded = Packet::forwarded(&["eth0".to_owned()].into(), false);
        let arriving = Packet {
            port: Some((17, 6783)),
            ..Packet::default()
        };
        (
            forwarded
                .iter()
                .any(|packet| saved.drops_all("FORWARD", packet)),
            saved.drops_all("INPUT", &arriving),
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
