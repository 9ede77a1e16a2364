//! Parsers for single values, shared by command line, environment and configuration file. They
//! accept obvious variations.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net};
use weft_model::objects::{PortError, parse_host_port};
use weft_model::underlay::HostName;
use weft_model::{AddressPlan, Label, NameError, NodeName};

const LOG_LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// Reason why the value of an option is refused. Strings hold the refused text.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum ValueError {
    #[error(
        "\"{0}\" is not a log level; levels are {levels}; examples: info, weft=debug,info",
        levels = LOG_LEVELS.join(", ")
    )]
    NotALogLevel(String),
    #[error("\"{0}\" must be an absolute path, because weft may be started in any directory")]
    RelativePath(String),
    #[error(
        "\"{0}\" must be an IPv4 range, such as {example}; the IPv6 range is derived from the \
         cluster's id",
        example = AddressPlan::DEFAULT_RANGE
    )]
    Ipv6Range(String),
    #[error("\"{0}\" must be an address with port, such as 127.0.0.1:9783")]
    NotAListener(String),
    #[error(
        "\"{0}\" is not a valid collector: write it as HOST or HOST:PORT, such as \
         collector.example.com:{COLLECTOR_PORT}"
    )]
    NotACollector(String),
    #[error("\"{text}\" is a single address: add the size of the network, as in {example}")]
    SingleAddress { text: String, example: IpNet },
    #[error("\"{0}\" is not a network: write it as 10.9.0.0/24")]
    NotANetwork(String),
    #[error("trusted subnet {0} has host bits set; did you mean {net}?", net = .0.trunc())]
    HostBits(IpNet),
    #[error("\"{text}\" can't be advertised: {why}")]
    NotAdvertisable { text: String, why: &'static str },
    #[error("\"{0}\" is not a port or range of ports, such as 443")]
    NotPorts(String),
    #[error(transparent)]
    Port(#[from] PortError),
    #[error("\"{0}\" is not an address, a network or an interface such as eth1")]
    NotAnInterface(String),
    #[error("not a flag that can be reset; valid flags: {}", known.join(", "))]
    NotResettable { known: Vec<String> },
}

/// Removes surrounding whitespace, including special characters of word processors and web pages,
/// and quotes.
pub fn bare(text: &str) -> &str {
    let unseen = |c: char| c.is_whitespace() || matches!(c, '\u{200b}' | '\u{2060}' | '\u{feff}');
    text.trim_matches(|c| unseen(c) || matches!(c, '"' | '\'' | '\u{201c}' | '\u{201d}'))
}

/// Parses one of several words, ignoring case.
pub(crate) fn word<T: FromStr>(text: &str) -> Result<T, T::Err> {
    bare(text).to_lowercase().parse()
}

/// Reason why a duration is refused.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum TimeError {
    #[error("{error}; write it as {example}")]
    Malformed {
        error: humantime::DurationError,
        example: &'static str,
    },
    #[error("must be between {min} and {max}")]
    OutOfRange {
        min: &'static str,
        max: &'static str,
    },
    #[error("must be at most {max}")]
    TooLong { max: &'static str },
}

/// Parses a duration such as `30s` or `1h`. `example` is part of the error message.
pub fn time(text: &str, example: &'static str) -> Result<Duration, TimeError> {
    let bare = bare(text);
    // humantime reads a capital M as months.
    let read = humantime::parse_duration(bare)
        .or_else(|error| humantime::parse_duration(&bare.to_lowercase()).map_err(|_| error));
    read.map_err(|error| TimeError::Malformed { error, example })
}

/// Parses a log filter: levels, each for everything or for a module (`weft=debug`).
pub(crate) fn log(text: &str) -> Result<String, ValueError> {
    let bare = bare(text);
    for part in bare.split(',').map(str::trim) {
        let is_level = LOG_LEVELS.contains(&part.to_lowercase().as_str());
        // Any other word would be accepted as a module's name, with all of its messages.
        if !is_level && !part.contains(['=', '[']) && !part.starts_with("weft") {
            return Err(ValueError::NotALogLevel(part.to_owned()));
        }
    }
    Ok(bare.to_owned())
}

/// Parses a directory in the configuration file, which must be absolute.
pub fn directory(text: &str) -> Result<PathBuf, ValueError> {
    let path = PathBuf::from(text);
    if path.is_absolute() {
        Ok(path)
    } else {
        Err(ValueError::RelativePath(text.to_owned()))
    }
}

/// Parses a node's name. Of a fully qualified host name, only the first label is used.
pub fn node_name(text: &str) -> Result<NodeName, NameError> {
    let whole = bare(text).trim_end_matches('.');
    let first = match whole.split_once('.') {
        Some((first, domain)) if domain.split('.').all(|part| Label::parse(part).is_ok()) => first,
        _ => whole,
    };
    Label::parse(first)
}

/// Parses the cluster's address range.
pub(crate) fn range(text: &str) -> Result<Ipv4Net, ValueError> {
    match net(text)? {
        IpNet::V4(range) => Ok(range),
        IpNet::V6(_) => Err(ValueError::Ipv6Range(text.to_owned())),
    }
}

/// Parses an address to listen on, such as `127.0.0.1:9783`.
pub(crate) fn listener(text: &str) -> Result<SocketAddr, ValueError> {
    let bare = bare(text);
    bare.parse()
        .map_err(|_| ValueError::NotAListener(bare.to_owned()))
}

/// Parses an IP address with an optional port. An IPv6 address may be in brackets.
fn socket_address(text: &str, default_port: u16) -> Option<SocketAddr> {
    let in_brackets = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    match in_brackets.unwrap_or(text).parse() {
        Ok(ip) => Some(SocketAddr::new(ip, default_port)),
        Err(_) => text.parse().ok(),
    }
}

/// IPFIX port assigned by IANA.
const COLLECTOR_PORT: u16 = 4739;

/// Parses the address of a flow collector: `HOST` or `HOST:PORT`. Returns it with its port.
pub(crate) fn collector(text: &str) -> Result<String, ValueError> {
    let bare = bare(text);
    if let Some(addr) = socket_address(bare, COLLECTOR_PORT) {
        if addr.port() == 0 || addr.ip().is_unspecified() {
            return Err(ValueError::NotACollector(bare.to_owned()));
        }
        return Ok(addr.to_string());
    }

    let (name, port) = match bare.rsplit_once(':') {
        Some((name, port)) => (name, port.parse().unwrap_or(0)),
        None => (bare, COLLECTOR_PORT),
    };
    let is_name = name
        .trim_end_matches('.')
        .split('.')
        .all(|part| Label::parse(part).is_ok());
    if is_name && port != 0 && name.contains(|c: char| c.is_ascii_alphabetic()) {
        Ok(format!("{name}:{port}"))
    } else {
        Err(ValueError::NotACollector(bare.to_owned()))
    }
}

/// Parses a network such as `10.9.0.0/24`.
pub fn net(text: &str) -> Result<IpNet, ValueError> {
    let bare = bare(text);
    if let Ok(ip) = bare.parse::<IpAddr>() {
        return Err(ValueError::SingleAddress {
            text: bare.to_owned(),
            example: usual_net(ip),
        });
    }

    let compact = bare.replace(" /", "/").replace("/ ", "/");
    if let Some((ip, mask)) = compact.split_once('/')
        && let Ok(ip) = ip.parse::<Ipv4Addr>()
        && let Ok(mask) = mask.parse::<Ipv4Addr>()
        && let Ok(net) = Ipv4Net::with_netmask(ip, mask)
    {
        return Ok(net.into());
    }
    compact
        .parse()
        .map_err(|_| ValueError::NotANetwork(bare.to_owned()))
}

fn usual_net(ip: IpAddr) -> IpNet {
    let length = if ip.is_ipv4() { 24 } else { 64 };
    let net = IpNet::new(ip, length).expect("24 and 64 are valid prefix lengths");
    net.trunc()
}

/// Parses a trusted subnet.
pub(crate) fn trusted(text: &str) -> Result<IpNet, ValueError> {
    let net = net(text)?;
    super::check_subnet(&net)?;
    Ok(net)
}

/// Checks an argument of `--allow-host`, but returns it as it was given.
pub(crate) fn host_port(text: &str) -> Result<String, PortError> {
    parse_host_port(bare(text)).map(|_| text.to_owned())
}

/// Checks an argument of `--advertise`, but returns it as it was given, because the default port
/// may be set by another flag.
pub(crate) fn to_advertise(text: &str) -> Result<String, ValueError> {
    advertise(text, super::DEFAULT_PORT).map(|_| text.to_owned())
}

/// Address or name at which other hosts reach this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Advertised {
    Address(SocketAddr),
    Name(HostName),
}

/// Parses `ADDR`, `ADDR:PORT`, `[ADDR6]`, `[ADDR6]:PORT`, `NAME` or `NAME:PORT`.
pub(super) fn advertise(text: &str, port: u16) -> Result<Advertised, ValueError> {
    let bare = bare(text);
    // Accepts the format of `ip address`, with a prefix length.
    let without_length = bare.split('/').next().unwrap_or(bare);
    let refused = |why| {
        Err(ValueError::NotAdvertisable {
            text: bare.to_owned(),
            why,
        })
    };

    let Some(addr) = socket_address(without_length, port) else {
        let with_port = if bare.contains(':') {
            bare.to_owned()
        } else {
            format!("{bare}:{port}")
        };
        return match with_port.parse() {
            Ok(name) => Ok(Advertised::Name(name)),
            Err(_) if without_length.contains('%') => {
                refused("link-local addresses are valid only on one link")
            }
            Err(_) => refused(
                "write it as an IP address or DNS name, optionally with a port: ADDR:PORT, \
                 [ADDR6]:PORT or NAME:PORT",
            ),
        };
    };

    if addr.port() == 0 || !can_be_reached(addr.ip()) {
        let is_link_local = matches!(addr.ip(), IpAddr::V6(ip) if ip.is_unicast_link_local());
        return refused(if is_link_local {
            "link-local addresses are ambiguous; use a global or private address"
        } else {
            "other hosts can't reach it"
        });
    }
    Ok(Advertised::Address(addr))
}

/// Whether other hosts may be able to reach this address.
pub fn can_be_reached(ip: IpAddr) -> bool {
    let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    !(ip.is_unspecified() || ip.is_multicast() || ip.is_loopback() || is_link_local)
}

#[cfg(test)]
mod tests {
    use weft_model::underlay::{Dscp, Offload};

    use super::*;
    use crate::esp::EspUse;

    #[test]
    fn obvious_variations_are_accepted() {
        assert_eq!(word("Always"), Ok(EspUse::Always));
        assert_eq!(word(" \u{201c}COPY\u{201d}\u{a0}"), Ok(Dscp::Copy));
        assert_eq!(word("GSO"), Ok(Offload::Gso));
        for (typed, name) in [
            ("DB-1", "db-1"),
            ("host.example.com", "host"),
            ("host.", "host"),
        ] {
            assert_eq!(node_name(typed).unwrap().as_str(), name);
        }
        for (typed, wanted) in [
            ("10.64.0.0/12 ", "10.64.0.0/12"),
            ("10.64.0.0 /12", "10.64.0.0/12"),
            ("10.64.0.0/255.240.0.0", "10.64.0.0/12"),
        ] {
            assert_eq!(range(typed).unwrap().to_string(), wanted);
        }
        for (typed, wanted) in [
            ("flows.example.com", "flows.example.com:4739"),
            (" flows:2055 ", "flows:2055"),
            ("192.0.2.7", "192.0.2.7:4739"),
            ("2001:db8::7", "[2001:db8::7]:4739"),
            ("[2001:db8::7]:2055", "[2001:db8::7]:2055"),
        ] {
            assert_eq!(collector(typed).unwrap(), wanted);
        }
        for (typed, wanted) in [
            ("2001:db8::7", "[2001:db8::7]:6783"),
            ("[2001:db8::7]", "[2001:db8::7]:6783"),
            ("[2001:db8::7]:9", "[2001:db8::7]:9"),
            (" 192.0.2.7", "192.0.2.7:6783"),
            ("192.0.2.7/24", "192.0.2.7:6783"),
            ("192.0.2.7:9", "192.0.2.7:9"),
        ] {
            let wanted = Advertised::Address(wanted.parse().unwrap());
            assert_eq!(advertise(typed, 6783), Ok(wanted));
        }
        for (typed, wanted) in [
            ("Home.example.org", "home.example.org:6783"),
            ("home.example.org.:40000", "home.example.org:40000"),
            ("nas", "nas:6783"),
        ] {
            let wanted = Advertised::Name(wanted.parse().unwrap());
            assert_eq!(advertise(typed, 6783), Ok(wanted));
        }
    }

    #[test]
    fn errors_say_what_is_expected() {
        assert_eq!(time("1H", "1h"), Ok(Duration::from_secs(3600)));
        for valid in ["info", "WARN", "weft=debug,info", "weft", "off"] {
            assert!(log(valid).is_ok(), "{valid}");
        }
        for (error, want) in [
            (log("dbug").unwrap_err().to_string(), "not a log level"),
            (log("").unwrap_err().to_string(), "not a log level"),
            (
                log("debug info").unwrap_err().to_string(),
                "not a log level",
            ),
            (
                directory("~/weft").unwrap_err().to_string(),
                "absolute path",
            ),
            (directory("state").unwrap_err().to_string(), "absolute path"),
            (
                time("soon", "1h").unwrap_err().to_string(),
                "write it as 1h",
            ),
            (range("fd00::/48").unwrap_err().to_string(), "an IPv4 range"),
            (
                range("10.32.0.0").unwrap_err().to_string(),
                "as in 10.32.0.0/24",
            ),
            (
                net("lan").unwrap_err().to_string(),
                "write it as 10.9.0.0/24",
            ),
            (
                word::<EspUse>("yes").unwrap_err().to_string(),
                "never, auto or always",
            ),
            (
                node_name("a_b").unwrap_err().to_string(),
                "letters, digits and hyphens",
            ),
            (
                advertise("fe80::1%eth0", 1).unwrap_err().to_string(),
                "only on one link",
            ),
            (
                advertise("fe80::1", 1).unwrap_err().to_string(),
                "use a global",
            ),
            (
                advertise("192.0.2", 1).unwrap_err().to_string(),
                "an IP address",
            ),
            (
                advertise("a.example:x", 1).unwrap_err().to_string(),
                "NAME:PORT",
            ),
            (advertise("a b", 1).unwrap_err().to_string(), "or DNS name"),
            (
                advertise("0.0.0.0", 1).unwrap_err().to_string(),
                "can't reach it",
            ),
            (
                collector("192.0.2").unwrap_err().to_string(),
                "write it as HOST",
            ),
            (
                collector("flows:http").unwrap_err().to_string(),
                "write it as HOST",
            ),
            (
                collector("0.0.0.0").unwrap_err().to_string(),
                "not a valid collector",
            ),
        ] {
            assert!(error.contains(want), "{error}");
        }
    }
}
