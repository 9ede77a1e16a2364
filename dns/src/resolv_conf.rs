//! Parser for the host's `resolv.conf`. Like the C library (`resolv.conf(5)`) it ignores what it
//! does not understand, so a file that works for the host works here.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

/// Maximum number of resolvers. The C library uses three, and one of them may be weft itself.
const MAX_SERVERS: usize = 4;
const PORT: u16 = 53;
/// Defaults and limits of the C library.
const TIMEOUT: u64 = 5;
const ATTEMPTS: u32 = 2;
const MAX_TIMEOUT: u64 = 30;
const MAX_ATTEMPTS: u32 = 5;

/// Resolver configuration of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvConf {
    /// Name servers in order of preference.
    pub servers: Vec<SocketAddr>,
    /// Search domains for short names.
    pub search: Vec<String>,
    /// Time to wait for each server.
    pub timeout: Duration,
    /// Number of times all servers are tried.
    pub attempts: u32,
    /// `rotate`: each query starts with another server.
    pub rotate: bool,
    /// `use-vc`: queries use TCP only.
    pub tcp: bool,
}

impl ResolvConf {
    /// Uses these servers with the default timeouts.
    pub fn of(servers: Vec<SocketAddr>) -> Self {
        Self {
            servers,
            search: Vec::new(),
            timeout: Duration::from_secs(TIMEOUT),
            attempts: ATTEMPTS,
            rotate: false,
            tcp: false,
        }
    }

    /// Parses a file. `interface` returns the index of the interface a link-local address names.
    pub fn parse(text: &str, interface: impl Fn(&str) -> Option<u32>) -> Self {
        let mut conf = Self::of(Vec::new());
        for line in text.trim_start_matches('\u{feff}').lines() {
            // "The keyword must start the line."
            if line.starts_with(char::is_whitespace) {
                continue;
            }

            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    let server = words.next().and_then(|word| parse_server(word, &interface));
                    if let Some(server) = server
                        && !conf.servers.contains(&server)
                    {
                        conf.servers.push(server);
                    }
                }
                // The last of these lines counts.
                Some("search" | "domain") => {
                    conf.search = words
                        .map(|word| word.trim_matches('.').to_owned())
                        .collect();
                    conf.search.retain(|domain| !domain.is_empty());
                }
                Some("options") => {
                    for option in words {
                        conf.set_option(option);
                    }
                }
                _ => {}
            }
        }

        if conf.servers.is_empty() {
            conf.servers.push((Ipv4Addr::LOCALHOST, PORT).into());
        }
        conf.servers.truncate(MAX_SERVERS);
        conf
    }

    fn set_option(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        match (name, value.parse::<u32>()) {
            ("timeout", Ok(secs)) => {
                self.timeout = Duration::from_secs(u64::from(secs).clamp(1, MAX_TIMEOUT));
            }
            ("attempts", Ok(times)) => self.attempts = times.clamp(1, MAX_ATTEMPTS),
            ("rotate", _) => self.rotate = true,
            ("use-vc", _) => self.tcp = true,
            _ => {}
        }
    }
}

fn parse_server(word: &str, interface: &impl Fn(&str) -> Option<u32>) -> Option<SocketAddr> {
    // The C library ignores text after the address.
    let word = word.split([';', '#']).next().unwrap_or_default();
    let Some((ip, scope)) = word.split_once('%') else {
        return Some(SocketAddr::new(word.parse::<IpAddr>().ok()?, PORT));
    };
    let scope = scope.parse().ok().or_else(|| interface(scope))?;
    Some(SocketAddrV6::new(ip.parse().ok()?, PORT, 0, scope).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> ResolvConf {
        ResolvConf::parse(text, |name| (name == "eth0").then_some(7))
    }

    #[test]
    fn a_file_is_read_as_the_c_library_reads_it() {
        let conf = read(
            "\u{feff}# x\r\ndomain old.example\nsearch corp.example. b.example\r\nnameserver 192.0.2.1\n\
             nameserver\t 2001:db8::1#c\n nameserver 192.0.2.9\n\tnameserver 192.0.2.9\nnameserver 192.0.2.1\n\
             nameserver nonsense\nnameserver\n search no.example\n\
             nameserver fe80::1%eth0\nnameserver fe80::2%gone\noptions ndots:5 timeout:2 attempts:99 rotate\n",
        );
        let servers = ["192.0.2.1:53", "[2001:db8::1]:53", "[fe80::1%7]:53"];
        assert_eq!(conf.servers, servers.map(|text| text.parse().unwrap()));
        assert_eq!(conf.search, ["corp.example", "b.example"]);
        assert_eq!((conf.timeout, conf.attempts), (Duration::from_secs(2), 5));
        assert!(conf.rotate && !conf.tcp);
    }

    #[test]
    fn without_a_name_server_the_host_itself_is_asked() {
        let host = ["127.0.0.1:53".parse().unwrap()];
        assert_eq!(read("").servers, host);
        assert_eq!(read("search a.example\n").servers, host);
    }
}
