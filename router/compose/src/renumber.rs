//! Moves the addresses of a subnet to another one, also within the texts of a project.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde_json::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Renumbering {
    pub(crate) from: Ipv4Net,
    pub(crate) to: Ipv4Net,
}

impl Renumbering {
    /// Returns the address at the same position in the new subnet.
    pub(crate) fn address(&self, ip: Ipv4Addr) -> Ipv4Addr {
        self.to.network() | (ip & self.to.hostmask())
    }

    pub(crate) fn subnet(&self, net: Ipv4Net) -> Ipv4Net {
        let prefix_len = net.prefix_len().max(self.to.prefix_len());
        Ipv4Net::new_assert(self.address(net.addr()), prefix_len)
    }

    /// Replaces addresses and subnets in all strings.
    pub(crate) fn value(&self, value: &Value) -> Value {
        match value {
            Value::String(text) => Value::String(self.text(text)),
            Value::Array(items) => items.iter().map(|item| self.value(item)).collect(),
            Value::Object(map) => map
                .iter()
                .map(|(k, v)| (k.clone(), self.value(v)))
                .collect(),
            other => other.clone(),
        }
    }

    fn text(&self, text: &str) -> String {
        let is_part = |c: char| c.is_ascii_digit() || c == '.';
        let mut result = String::new();
        let mut rest = text;
        while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
            result += &rest[..start];
            rest = &rest[start..];
            let run = &rest[..rest.find(|c| !is_part(c)).unwrap_or(rest.len())];
            let (replaced, length) = self.word(run.trim_end_matches('.'), rest);
            result += &replaced;
            rest = &rest[length..];
        }
        result + rest
    }

    /// Returns the replacement for digits and dots at the beginning of `text`, and how many bytes
    /// it replaces.
    fn word(&self, word: &str, text: &str) -> (String, usize) {
        let after_slash = text[word.len()..].strip_prefix('/').unwrap_or_default();
        let digits = after_slash.bytes().take_while(u8::is_ascii_digit).count();
        let with_prefix = &text[..word.len() + usize::from(digits > 0) + digits];

        if let Ok(net) = with_prefix.parse::<Ipv4Net>() {
            let text = if self.from.contains(&net) {
                self.subnet(net).to_string()
            } else {
                with_prefix.to_owned()
            };
            return (text, with_prefix.len());
        }
        if let Ok(ip) = word.parse::<Ipv4Addr>()
            && self.from.contains(&ip)
        {
            return (self.address(ip).to_string(), word.len());
        }

        // Some projects pass the first three numbers of a /24, and append the last one themselves.
        if self.from.prefix_len() == 24 && format!("{word}.0").parse() == Ok(self.from.network()) {
            let [a, b, c, _] = self.to.network().octets();
            return (format!("{a}.{b}.{c}"), word.len());
        }
        (word.to_owned(), word.len())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn renumbered(from: &str, to: &str, text: &str) -> String {
        let (from, to) = (from.parse().unwrap(), to.parse().unwrap());
        Renumbering { from, to }.text(text)
    }

    #[test]
    fn only_addresses_of_the_subnet_change() {
        for (text, wanted) in [
            ("redis://172.22.1.249:6379/0", "redis://10.33.0.249:6379/0"),
            (
                "http://172.22.1.5/404, or 172.22.1.6.",
                "http://10.33.0.5/404, or 10.33.0.6.",
            ),
            ("172.22.1.0/24 172.22.1.0/12", "10.33.0.0/24 172.22.1.0/12"),
            ("172.22.1", "10.33.0"),
            (
                "172.22.10.1 1172.22.1.1 v1.2",
                "172.22.10.1 1172.22.1.1 v1.2",
            ),
        ] {
            assert_eq!(renumbered("172.22.1.0/24", "10.33.0.0/24", text), wanted);
        }
        let large = renumbered("172.20.0.0/16", "10.33.16.0/20", "172.20.0.0/16 172.20.1.2");
        assert_eq!(large, "10.33.16.0/20 10.33.17.2");
    }

    proptest! {
        #[test]
        fn text_without_the_subnet_is_unchanged(text in "[0-68./ä: ]{0,40}") {
            prop_assert_eq!(renumbered("172.22.1.0/24", "10.33.0.0/24", &text), text);
        }
    }
}
