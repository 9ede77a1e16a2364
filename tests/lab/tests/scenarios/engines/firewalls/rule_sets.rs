//! Generates rule sets with shared chains, sets, maps and limits.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use weft_lab::Host;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Dialect {
    Nftables,
    Iptables,
    Legacy,
}

/// Conditions for iptables and nftables. `CLIENT`, `PROTO` and `PORT` are chosen for each rule.
const PLAIN: &[[&str; 2]] = &[
    ["-s CLIENT", "IP saddr CLIENT"],
    ["! -s CLIENT", "IP saddr != CLIENT"],
    ["-i eth0 -s CLIENT", "iifname eth0 ip6 saddr @friends"],
    ["-i eth1", "iifname { eth1, eth2 }"],
    ["-p PROTO --dport PORT", "PROTO dport PORT"],
    [
        "-p PROTO -m multiport --dports 443,PORT",
        "PROTO dport { 443, PORT }",
    ],
    [
        "-s CLIENT -p PROTO --dport PORT",
        "IP saddr CLIENT th dport PORT",
    ],
    [
        "-p PROTO -m conntrack --ctstate NEW",
        "meta l4proto PROTO ct state new",
    ],
];
/// Conditions that weft does not evaluate. The first probe exhausts a limit of one packet a day.
const OPAQUE: &[[&str; 2]] = &[
    ["-m set --match-set IP src", "ip6 saddr @expiring"],
    ["-m set ! --match-set IP src", "ip6 saddr != @long"],
    [
        "-p PROTO --dport PORT -m set --match-set IP src",
        "IP saddr . th dport { CLIENT . PORT }",
    ],
    [
        "-p PROTO --sport 1024:65535 --dport PORT",
        "meta l4proto . th dport { PROTO . PORT }",
    ],
    ["-p PROTO --sport 1024:39999", "PROTO sport 1024-39999"],
    [
        "-m hashlimit --hashlimit-upto 9000/s --hashlimit-burst 9000 --hashlimit-name all",
        "limit rate 9000/second burst 9000 packets",
    ],
    [
        "-m limit --limit 1/day --limit-burst 1",
        "limit rate 1/day burst 1 packets",
    ],
    ["-m addrtype --dst-type LOCAL", "fib daddr type local"],
    ["-m mark --mark 7", "meta mark 7"],
    ["-m iprange --src-range CLIENT-CLIENT", "ip6 saddr @long"],
];
const PLAIN_MAPS: &[&str] = &[
    "PROTO dport vmap { PORT : VERDICT, 443 : drop }",
    "iifname vmap { eth0 : VERDICT, eth1 : drop }",
];
const OPAQUE_MAPS: &[&str] = &[
    "IP saddr vmap { CLIENT : VERDICT }",
    "meta l4proto . th dport vmap { PROTO . PORT : VERDICT }",
    "meta mark vmap { 0 : VERDICT, 7 : drop }",
];

/// Verdicts for all chains. The chain `shared` can't call itself.
const FINAL: &[[&str; 2]] = &[
    ["-j ACCEPT", "accept"],
    ["-j ACCEPT", "accept"],
    ["-j DROP", "drop"],
    ["-j REJECT", "reject"],
    ["-j RETURN", "return"],
    ["-j logdrop", "jump logdrop"],
];
const CALLS: &[[&str; 2]] = &[["-j shared", "jump shared"], ["-g shared", "goto shared"]];

/// A rule whose addresses are still missing.
struct Rule {
    chain: &'static str,
    text: String,
    client: usize,
}

pub(super) struct RuleSet {
    /// A chain of this name drops weft's own port, so `weft status` shows when weft has read it.
    pub(super) name: String,
    dialect: Dialect,
    rng: StdRng,
    rules: Vec<Rule>,
    policy: &'static str,
}

impl RuleSet {
    pub(super) fn new(dialect: Dialect, seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let has_opaque_forward = rng.random_ratio(1, 4);
        let mut set = Self {
            name: format!("seed_{seed}_"),
            policy: if rng.random() { "drop" } else { "accept" },
            dialect,
            rng,
            rules: Vec::new(),
        };

        let established = [
            "-m conntrack --ctstate ESTABLISHED -j ACCEPT",
            "ct state established accept",
        ];
        set.add("routed", established);
        // Rules for incoming traffic see only the first packet of a published port's connection.
        set.add("INPUT", established);
        set.add(
            "logdrop",
            ["-m limit --limit 1/min -j LOG", "limit rate 1/minute log"],
        );
        set.add("logdrop", ["-j DROP", "drop"]);

        set.fill("INPUT", 6, &[8080, 8080, 20500], true);
        set.fill("shared", 3, &[20500], has_opaque_forward);
        set.fill("routed", 2, &[80, 20500], has_opaque_forward);
        set
    }

    fn add(&mut self, chain: &'static str, forms: [&str; 2]) {
        self.rules.push(Rule {
            chain,
            text: forms[usize::from(self.dialect == Dialect::Nftables)].to_owned(),
            client: self.rng.random_range(0..3),
        });
    }

    fn fill(&mut self, chain: &'static str, max: usize, ports: &[u16], may_be_opaque: bool) {
        for _ in 0..self.rng.random_range(max / 3..=max) {
            let rng = &mut self.rng;
            let (conditions, maps) = if may_be_opaque && rng.random() {
                (OPAQUE, OPAQUE_MAPS)
            } else {
                (PLAIN, PLAIN_MAPS)
            };
            let verdicts = if chain != "shared" && rng.random_ratio(1, 4) {
                CALLS
            } else {
                FINAL
            };
            let condition = conditions.choose(rng).unwrap();
            let verdict = verdicts.choose(rng).unwrap();

            let mut forms = [0, 1].map(|nth| format!("{} {}", condition[nth], verdict[nth]));
            if verdict[1] != "reject" && rng.random_ratio(1, 4) {
                forms[1] = maps.choose(rng).unwrap().replace("VERDICT", verdict[1]);
            }

            let proto = ["tcp", "udp"].choose(rng).unwrap();
            let port = ports.choose(rng).unwrap().to_string();
            let forms = forms.map(|text| text.replace("PROTO", proto).replace("PORT", &port));
            self.add(chain, [&forms[0], &forms[1]]);
        }
    }

    /// Returns the shell script that replaces the previous rule set.
    pub(super) fn script(&self, clients: &[Host; 3]) -> String {
        match self.dialect {
            Dialect::Nftables => self.for_nft(clients),
            Dialect::Iptables => self.for_iptables(clients, ""),
            Dialect::Legacy => self.for_iptables(clients, "-legacy"),
        }
    }

    fn for_iptables(&self, clients: &[Host; 3], suffix: &str) -> String {
        let name = &self.name;
        let scripts = ["ip", "ip6"].map(|ip| {
            let program = format!("{ip}tables{suffix}");
            let mut lines = vec![":routed -\n:shared -\n:logdrop -".to_owned()];
            lines.push(format!(
                ":INPUT {}\n:{name} -\n-F INPUT\n-A {name} -j DROP
-A INPUT -p udp --dport 6783 -j {name}\n-A INPUT -p ipv6-icmp -j ACCEPT",
                self.policy.to_uppercase()
            ));
            let rules = self.rules.iter();
            lines.extend(rules.map(|rule| format!("-A {}", rule.with(clients, ip))));
            format!(
                "{program} -N routed 2>/dev/null && {program} -I FORWARD -j routed
{program}-restore --noflush <<END\n*filter\n{}\nCOMMIT\nEND\n",
                lines.join("\n")
            )
        });
        scripts.concat()
    }

    fn for_nft(&self, clients: &[Host; 3]) -> String {
        let Self { name, policy, .. } = self;
        let [one, two, three] = clients.each_ref().map(Host::v6);
        let both = self
            .rules
            .iter()
            .flat_map(|rule| ["ip", "ip6"].map(|ip| rule.with(clients, ip)));
        let mut rules = Vec::from_iter(both.map(|rule| format!("add rule inet mine {rule}\n")));
        rules.dedup();
        format!(
            "nft -f - <<END
table inet mine; delete table inet mine; table inet mine {{
    set friends {{ type ipv6_addr; elements = {{ {one}, {two} }}; }}
    set expiring {{ type ipv6_addr; timeout 1d; elements = {{ {two} }}; }}
    set long {{ type ipv6_addr; elements = {{ $(seq -s ' ' -f '3fff::%g,' 1 2 5000) {three} }}; }}
    chain {name} {{ type filter hook input priority -1; udp dport 6783 drop; }}
    chain INPUT {{ type filter hook input priority 0; policy {policy}; meta l4proto 58 accept; }}
    chain routed {{ type filter hook forward priority -1; }}
    chain shared {{}}
    chain logdrop {{}}
}}\n{}END",
            rules.concat()
        )
    }
}

impl Rule {
    /// Returns the chain and the rule for `ip` or `ip6`.
    fn with(&self, clients: &[Host; 3], ip: &str) -> String {
        let client = clients[self.client].addrs()[usize::from(ip == "ip6")];
        let text = self
            .text
            .replace("CLIENT", &client.to_string())
            .replace("IP", ip);
        format!("{} {text}", self.chain)
    }
}
