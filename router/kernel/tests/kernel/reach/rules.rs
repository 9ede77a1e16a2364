//! Evaluates a table of rules for the first packet of a connection, as nftables(8) specifies. It
//! supports the expressions that weft writes, and panics at any other.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

/// A packet, with the properties that the kernel knows besides its headers.
#[derive(Clone, Debug)]
pub(crate) struct Packet {
    pub(crate) from: IpAddr,
    pub(crate) to: IpAddr,
    /// `tcp`, `udp`, or the number of another protocol.
    pub(crate) proto: &'static str,
    /// Source and destination port. An echo request has none.
    pub(crate) ports: (u16, u16),
    pub(crate) source_mac: String,
    pub(crate) device_in: String,
    pub(crate) device_out: String,
    pub(crate) is_tracked: bool,
    /// The destination before its translation, if it has had one.
    pub(crate) original: Option<IpAddr>,
    /// Whether the destination is an address of this namespace.
    pub(crate) is_local: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Accept,
    Drop,
}

#[derive(Debug, Default)]
struct Chain {
    /// Type, hook and priority of a base chain.
    base: Option<(String, String, i32)>,
    drops: bool,
    rules: Vec<String>,
}

/// A table `inet weft`.
#[derive(Debug, Default)]
pub(crate) struct Table {
    chains: BTreeMap<String, Chain>,
    /// Elements of sets and maps.
    sets: BTreeMap<String, Vec<String>>,
}

impl Table {
    /// Parses the body of a table.
    pub(crate) fn read(text: &str) -> Self {
        let mut table = Self::default();
        let mut rest = text.trim_start();
        while !rest.is_empty() {
            let (head, after) = rest.split_once('{').expect("a block");
            let end = closing(after);
            let (kind, name) = head.trim().split_once(' ').expect("a kind and a name");
            let body = &after[..end];
            match kind {
                "chain" => drop(table.chains.insert(name.to_owned(), Chain::read(body))),
                "set" | "map" => drop(table.sets.insert(name.to_owned(), elements(body))),
                _ => panic!("{head}"),
            }
            rest = after[end + 1..].trim_start();
        }
        table
    }

    /// Evaluates all chains at a hook. Returns false if the packet is dropped or refused.
    pub(crate) fn pass(&self, hook: &str, packet: &mut Packet) -> bool {
        let mut chains: Vec<_> = self
            .chains
            .values()
            .filter_map(|chain| Some((chain.base.as_ref()?, chain)))
            .filter(|((_, at, _), _)| at == hook)
            .collect();
        chains.sort_by_key(|((_, _, priority), _)| *priority);
        let mut is_settled = false;
        for ((kind, ..), chain) in chains {
            // The first translation at a hook is final, and untracked packets are not translated.
            if kind == "nat" && (is_settled || !packet.is_tracked) {
                continue;
            }
            let before = (packet.from, packet.to);
            match self.run(chain, packet) {
                Some(Verdict::Drop) => return false,
                None if chain.drops => return false,
                _ => {}
            }
            is_settled |= kind == "nat" && before != (packet.from, packet.to);
        }
        true
    }

    fn run(&self, chain: &Chain, packet: &mut Packet) -> Option<Verdict> {
        for rule in &chain.rules {
            match self.apply(&mut Words::of(rule), packet) {
                Next::Rule => {}
                Next::End(verdict) => return Some(verdict),
                Next::Return => return None,
                Next::Jump(to) => {
                    if let Some(verdict) = self.run(&self.chains[&to], packet) {
                        return Some(verdict);
                    }
                }
                Next::Goto(to) => return self.run(&self.chains[&to], packet),
            }
        }
        None
    }

    fn apply(&self, words: &mut Words<'_>, packet: &mut Packet) -> Next {
        while let Some(word) = words.peek() {
            match word {
                "counter" => words.skip(1),
                "notrack" => {
                    packet.is_tracked = false;
                    words.skip(1);
                }
                "accept" | "drop" | "return" | "goto" | "jump" | "reject" => {
                    return verdict(&words.rest());
                }
                "masquerade" => return Next::End(Verdict::Accept),
                "dnat" | "snat" => return self.translate(words, packet),
                _ if words.is_remark() => return Next::Rule,
                _ => match self.holds(words, packet) {
                    Holds::No => return Next::Rule,
                    Holds::Yes => {}
                    Holds::Mapped(next) => return next,
                },
            }
        }
        Next::Rule
    }

    /// Evaluates a comparison: keys, an operator, and values.
    fn holds(&self, words: &mut Words<'_>, packet: &Packet) -> Holds {
        let mut values = vec![value(words, packet)];
        while words.take(".") {
            values.push(value(words, packet));
        }
        let is_negated = words.take("!=");
        let is_map = words.take("vmap");
        let with = words.next();
        // A comparison with a missing header never matches.
        let Some(values) = values.into_iter().collect::<Option<Vec<_>>>() else {
            return Holds::No;
        };
        let elements = self.listed(with);
        let found = elements.iter().find_map(|element| {
            let (key, to) = if is_map {
                element.split_once(" : ").expect("a map's element")
            } else {
                (element.as_str(), "")
            };
            let parts: Vec<&str> = key.split(" . ").collect();
            assert_eq!(parts.len(), values.len(), "{key}");
            let is_it = parts
                .iter()
                .zip(&values)
                .all(|(part, value)| value.is(part));
            is_it.then_some(to)
        });
        match found {
            Some(to) if is_map => Holds::Mapped(verdict(to)),
            _ if found.is_some() != is_negated => Holds::Yes,
            _ => Holds::No,
        }
    }

    fn listed(&self, with: &str) -> Vec<String> {
        match with.strip_prefix('@') {
            Some(name) => self.sets[name].clone(),
            None => list(with.trim_start_matches('{').trim_end_matches('}')),
        }
    }

    /// Evaluates `KEYS map @MAP`.
    fn mapped(&self, words: &mut Words<'_>, packet: &Packet) -> Option<String> {
        let mut values = vec![value(words, packet)?];
        while words.take(".") {
            values.push(value(words, packet)?);
        }
        assert!(words.take("map"), "{words:?}");
        let elements = self.listed(words.next());
        elements.iter().find_map(|element| {
            let (key, to) = element.split_once(" : ")?;
            let mut parts = key.split(" . ").zip(&values);
            let is_it = parts.all(|(part, value)| value.is(part));
            is_it.then(|| to.to_owned())
        })
    }

    /// Evaluates `dnat ip to ADDRESS`, `dnat ip to ADDRESS:PORT`,
    /// `dnat ip to KEYS map @MAP : PORT`, and
    /// `dnat ip to jhash KEYS mod N seed S map { SLOT : ADDRESS } : PORT`.
    fn translate(&self, words: &mut Words<'_>, packet: &mut Packet) -> Next {
        let is_destination = words.next() == "dnat";
        if (words.next() == "ip") != packet.from.is_ipv4() {
            return Next::Rule;
        }
        assert!(words.take("to"), "{words:?}");
        let to = if words.take("jhash") {
            let rest = words.rest();
            let (_, map) = rest.split_once(" map ").expect("a map");
            let (slots, port) = map.rsplit_once(" : ").expect("a port");
            let slots = self.listed(slots);
            let slot = &slots[usize::from(packet.ports.0) % slots.len()];
            let (_, ip) = slot.split_once(" : ").expect("an address");
            format!("{ip} . {port}")
        } else if words.peek() == Some("meta") {
            let Some(ip) = self.mapped(words, packet) else {
                return Next::Rule;
            };
            assert!(words.take(":"), "{words:?}");
            format!("{ip} . {}", words.next())
        } else {
            let to = words.next();
            match to.parse::<SocketAddr>() {
                Ok(to) => format!("{} . {}", to.ip(), to.port()),
                Err(_) => to.to_owned(),
            }
        };
        let (ip, port) = to.split_once(" . ").unwrap_or((&to, ""));
        let ip: IpAddr = ip.parse().expect("an address");
        if is_destination {
            packet.original.get_or_insert(packet.to);
            packet.to = ip;
            packet.ports.1 = port.parse().unwrap_or(packet.ports.1);
        } else {
            packet.from = ip;
        }
        Next::End(Verdict::Accept)
    }
}

enum Holds {
    Yes,
    No,
    Mapped(Next),
}

enum Next {
    /// Continue with the next rule.
    Rule,
    Return,
    End(Verdict),
    Jump(String),
    Goto(String),
}

fn verdict(text: &str) -> Next {
    let mut words = text.split_whitespace();
    let word = words.next().expect("a verdict");
    let mut chain = || words.next().expect("a chain").to_owned();
    match word {
        "accept" => Next::End(Verdict::Accept),
        "drop" | "reject" => Next::End(Verdict::Drop),
        "return" => Next::Return,
        "goto" => Next::Goto(chain()),
        "jump" => Next::Jump(chain()),
        _ => panic!("{text}"),
    }
}

enum Value {
    Ip(IpAddr),
    Text(String),
}

impl Value {
    fn is(&self, part: &str) -> bool {
        let part = part.trim().trim_matches('"');
        match self {
            Self::Ip(ip) => match part.parse::<IpNet>() {
                Ok(net) => net.contains(ip),
                Err(_) => part.parse() == Ok(*ip),
            },
            Self::Text(text) => match part.strip_suffix('*') {
                Some(prefix) => text.starts_with(prefix),
                None => text == part,
            },
        }
    }
}

/// Returns the value of a key. `None` if the packet has no such header.
fn value(words: &mut Words<'_>, packet: &Packet) -> Option<Value> {
    let text = |text: &str| Some(Value::Text(text.to_owned()));
    let port = |of: &str, port: u16| {
        if of == "th" || of == packet.proto {
            Some(Value::Text(port.to_string()))
        } else {
            None
        }
    };
    let ip = |family: &str, ip: IpAddr| (ip.is_ipv4() == (family == "ip")).then_some(Value::Ip(ip));
    let word = words.next();
    if let "iifname" | "oifname" = word {
        return text(if word == "iifname" {
            &packet.device_in
        } else {
            &packet.device_out
        });
    }
    let what = words.next();
    match (word, what) {
        ("ip" | "ip6", "saddr") => ip(word, packet.from),
        ("ip" | "ip6", "daddr") => ip(word, packet.to),
        ("tcp" | "udp" | "th", "sport") => port(word, packet.ports.0),
        ("tcp" | "udp" | "th", "dport") => port(word, packet.ports.1),
        ("ip", "ttl") | ("ip6", "hoplimit") => text("64"),
        ("ether", "saddr") => text(&packet.source_mac),
        ("meta", "l4proto") => text(packet.proto),
        ("meta", "priority") => text("0x0"),
        ("meta", "nfproto") => text(if packet.to.is_ipv4() { "ipv4" } else { "ipv6" }),
        ("icmp", "type") => (packet.proto == "1").then(|| Value::Text("echo-request".to_owned())),
        ("icmpv6", "type") => {
            (packet.proto == "58").then(|| Value::Text("echo-request".to_owned()))
        }
        ("ct", "state") => text(if packet.is_tracked {
            "new"
        } else {
            "untracked"
        }),
        ("ct", "status") => text(packet.original.map_or("none", |_| "dnat")),
        ("ct", "original") => {
            let family = words.next();
            assert!(words.take("daddr"));
            ip(family, packet.original.unwrap_or(packet.to))
        }
        ("fib", "daddr") => {
            assert!(words.take("type"));
            text(if packet.is_local { "local" } else { "unicast" })
        }
        _ => panic!("{word} {what} {}", words.rest()),
    }
}

/// The words of a rule. A list in braces is one word.
#[derive(Debug)]
struct Words<'a> {
    words: Vec<&'a str>,
    at: usize,
}

impl<'a> Words<'a> {
    fn of(rule: &'a str) -> Self {
        let mut words = Vec::new();
        let mut rest = rule.trim();
        while !rest.is_empty() {
            let end = match rest.strip_prefix('{') {
                Some(list) => closing(list) + 2,
                None => rest.find(' ').unwrap_or(rest.len()),
            };
            words.push(&rest[..end]);
            rest = rest[end..].trim_start();
        }
        Self { words, at: 0 }
    }

    fn peek(&self) -> Option<&'a str> {
        self.words.get(self.at).copied()
    }

    fn next(&mut self) -> &'a str {
        let word = self.peek().expect("a word more");
        self.at += 1;
        word
    }

    fn skip(&mut self, words: usize) {
        self.at += words;
    }

    fn take(&mut self, word: &str) -> bool {
        let is_it = self.peek() == Some(word);
        self.at += usize::from(is_it);
        is_it
    }

    fn rest(&self) -> String {
        self.words[self.at..].join(" ")
    }

    /// Whether the rest of the rule only sets marks, zones or the segment size, or matches a mark,
    /// which a first packet never has.
    fn is_remark(&self) -> bool {
        let rest = self.rest();
        let begins = [
            "ct mark",
            "meta mark",
            "ct original zone set",
            "ct direction",
            "tcp flags",
            "tcp sequence",
            "update @",
        ];
        begins.iter().any(|begin| rest.starts_with(begin))
    }
}

impl Chain {
    fn read(body: &str) -> Self {
        let mut chain = Self::default();
        for line in body.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let Some(head) = line.strip_prefix("type ") else {
                chain.rules.push(line.to_owned());
                continue;
            };
            let (hook, policy) = head.split_once(';').expect("a policy");
            let mut words = hook.split(' ');
            let kind = words.next().expect("a type").to_owned();
            assert_eq!(words.next(), Some("hook"));
            let at = words.next().expect("a hook").to_owned();
            assert_eq!(words.next(), Some("priority"));
            let priority = Vec::from_iter(words);
            chain.base = Some((kind, at, self::priority(&priority)));
            chain.drops = policy.contains("drop");
        }
        chain
    }
}

fn priority(words: &[&str]) -> i32 {
    let named = |word: &str| match word {
        "raw" => -300,
        "mangle" => -150,
        "dstnat" => -100,
        "filter" => 0,
        "srcnat" => 100,
        number => number.parse().expect("a priority"),
    };
    match words {
        [at] => named(at),
        [at, "+", more] => named(at) + named(more),
        [at, "-", less] => named(at) - named(less),
        _ => panic!("{words:?}"),
    }
}

/// Returns the end of the block that has just begun.
fn closing(text: &str) -> usize {
    let mut depth = 1;
    let end = text.find(|c| {
        depth += match c {
            '{' => 1,
            '}' => -1,
            _ => 0,
        };
        depth == 0
    });
    end.expect("a block's end")
}

fn elements(body: &str) -> Vec<String> {
    match body.split_once("elements = {") {
        Some((_, rest)) => list(&rest[..closing(rest)]),
        None => Vec::new(),
    }
}

fn list(text: &str) -> Vec<String> {
    let elements = text.split(", ").map(str::trim);
    elements.map(str::to_owned).collect()
}
