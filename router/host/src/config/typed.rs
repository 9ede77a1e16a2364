//! Parsers for single values, shared by command line, environment and configuration file. They
//! accept obvious variations.

use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net};
use weft_model::objects::{PortError, parse_host_port};
use weft_model::underlay::HostName;
use weft_model::{AddressPlan, Label, NodeName};

/// Removes surrounding whitespace, including special characters of word processors and web pages,
/// and quotes.
pub fn bare(text: &str) -> &str {
    let unseen = |c: char| c.is_whitespace() || matches!(c, '\u{200b}' | '\u{2060}' | '\u{feff}');
    text.trim_matches(|c| unseen(c) || matches!(c, '"' | '\'' | '\u{201c}' | '\u{201d}'))
}

/// Parses one of several words, ignoring case.
pub(crate) fn word<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    let word = bare(text).to_lowercase();
    word.parse().map_err(|error: T::Err| error.to_string())
}

/// Parses a duration such as `30s` or `1h`. `example` is part of the error message.
pub fn time(text: &str, example: &str) -> Result<Duration, String> {
    let bare = bare(text);
    // humantime reads a capital M as months.
    let read = humantime::parse_duration(bare)
        .or_else(|error| humantime::parse_duration(&bare.to_lowercase()).map_err(|_| error));
    read.map_err(|error| format!("{error}; write it as {example}"))
}

/// Parses a log filter: levels, each for everything or for a module (`weft=debug`).
pub(crate) fn log(text: &str) -> Result<String, String> {
    let bare = bare(text);
    let levels = ["off", "error", "warn", "info", "debug", "trace"];
    let is_level = |word: &str| levels.contains(&&*word.to_lowercase());
    for part in bare.split(',').map(str::trim) {
        // Any other word would be accepted as a module's name, with all of its messages.
        if !is_level(part) && !part.contains(['=', '[']) && !part.starts_with("weft") {
            return Err(format!(
                "\"{part}\" is not a log level; levels are {}; examples: info, weft=debug,info",
                levels.join(", ")
            ));
        }
    }
    Ok(bare.to_owned())
}

/// Parses a directory in the configuration file, which must be absolute.
pub fn directory(text: &str) -> Result<PathBuf, String> {
    let path = PathBuf::from(text);
    if path.is_absolute() {
        Ok(path)
    } else {
        Err(format!(
            "\"{text}\" must be an absolute path, because weft may be started in any directory"
        ))
    }
}

/// Parses a node's name. Of a fully qualified host name, only the first label is used.
pub fn node_name(text: &str) -> Result<NodeName, String> {
    let whole = bare(text).trim_end_matches('.');
    let first = match whole.split_once('.') {
        Some((first, domain)) if domain.split('.').all(|part| Label::parse(part).is_ok()) => first,
        _ => whole,
    };
    Label::parse(first).map_err(|error| error.to_string())
}

/// Parses the cluster's address range.
pub(crate) fn range(text: &str) -> Result<Ipv4Net, String> {
    let example = AddressPlan::DEFAULT_RANGE;
    match net(text)? {
        IpNet::V4(range) => Ok(range),
        IpNet::V6(_) => Err(format!(
            "\"{text}\" must be an IPv4 range, such as {example}; the IPv6 range is derived from the cluster's id"
        )),
    }
}

/// Parses an address to listen on, such as `127.0.0.1:9783`.
pub(crate) fn listener(text: &str) -> Result<SocketAddr, String> {
    let bare = bare(text);
    bare.parse()
        .map_err(|_| format!("\"{bare}\" must be an address with port, such as 127.0.0.1:9783"))
}

/// IPFIX port assigned by IANA.
const COLLECTOR_PORT: u16 = 4739;

/// Parses the address of a flow collector: `HOST` or `HOST:PORT`. Returns it with its port.
pub(crate) fn collector(text: &str) -> Result<String, String> {
    let bare = bare(text);
    let ip = bare
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let place = match ip.unwrap_or(bare).parse::<IpAddr>() {
        Ok(ip) => Some(SocketAddr::new(ip, COLLECTOR_PORT)),
        Err(_) => bare.parse().ok(),
    };
    let refused = || {
        Err(format!(
            "\"{bare}\" is not a valid collector: write it as HOST or HOST:PORT, such as collector.example.com:{COLLECTOR_PORT}"
        ))
    };
    if let Some(place) = place {
        return if place.port() == 0 || place.ip().is_unspecified() {
            refused()
        } else {
            Ok(place.to_string())
        };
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
        refused()
    }
}

/// Parses a network such as `10.9.0.0/24`.
pub fn net(text: &str) -> Result<IpNet, String> {
    let bare = bare(text);
    if let Ok(ip) = bare.parse::<IpAddr>() {
        return Err(format!(
            "\"{bare}\" is a single address: add the size of the network, as in {}",
            usual_net(ip)
        ));
    }
    let slash = bare.replace(" /", "/").replace("/ ", "/");
    if let Some((ip, mask)) = slash.split_once('/')
        && let (Ok(ip), Ok(mask)) = (ip.parse::<Ipv4Addr>(), mask.parse::<Ipv4Addr>())
        && let Ok(net) = Ipv4Net::with_netmask(ip, mask)
    {
        return Ok(net.into());
    }
    slash
        .parse()
        .map_err(|_| format!("\"{bare}\" is not a network: write it as 10.9.0.0/24"))
}

fn usual_net(ip: IpAddr) -> IpNet {
    let length = if ip.is_ipv4() { 24 } else { 64 };
    let net = IpNet::new(ip, length).expect("24 and 64 are valid prefix lengths");
    net.trunc()
}

/// Parses a trusted subnet.
pub(crate) fn trusted(text: &str) -> Result<IpNet, String> {
    let net = net(text)?;
    super::check_subnet(&net).map_err(|error| error.to_string())?;
    Ok(net)
}

/// Checks an argument of `--allow-host`, but returns it as it was given.
pub(crate) fn host_port(text: &str) -> Result<String, PortError> {
    parse_host_port(bare(text)).map(|_| text.to_owned())
}

/// Checks an argument of `--advertise`, but returns it as it was given, because the default port
/// may be set by another flag.
pub(crate) fn to_advertise(text: &str) -> Result<String, String> {
    advertise(text, super::DEFAULT_PORT).map(|_| text.to_owned())
}

/// Address or name at which other hosts reach this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Advertised {
    Address(SocketAddr),
    Name(HostName),
}

/// Parses `ADDR`, `ADDR:PORT`, `[ADDR6]`, `[ADDR6]:PORT`, `NAME` or `NAME:PORT`.
pub(super) fn advertise(text: &str, port: u16) -> Result<Advertised, String> {
    let bare = bare(text);
    // Accepts the format of `ip address`, with a prefix length.
    let one = bare.split('/').next().unwrap_or(bare);
    let ip = one
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let read = match ip.unwrap_or(one).parse::<IpAddr>() {
        Ok(ip) => Some(SocketAddr::new(ip, port)),
        Err(_) => one.parse().ok(),
    };
    let refused = |why: &str| Err(format!("\"{bare}\" can't be advertised: {why}"));
    let Some(addr) = read else {
        let with_port = if bare.contains(':') {
            bare.to_owned()
        } else {
            format!("{bare}:{port}")
        };
        return match with_port.parse() {
            Ok(name) => Ok(Advertised::Name(name)),
            Err(_) if one.contains('%') => {
                refused("link-local addresses are valid only on one link")
            }
            Err(_) => refused(
                "write it as an IP address or DNS name, optionally with a port: ADDR:PORT, [ADDR6]:PORT or NAME:PORT",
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
pub(crate) fn can_be_reached(ip: IpAddr) -> bool {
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
            (log("dbug").unwrap_err(), "not a log level"),
            (log("").unwrap_err(), "not a log level"),
            (log("debug info").unwrap_err(), "not a log level"),
            (directory("~/weft").unwrap_err(), "absolute path"),
            (directory("state").unwrap_err(), "absolute path"),
            (time("soon", "1h").unwrap_err(), "write it as 1h"),
            (range("fd00::/48").unwrap_err(), "an IPv4 range"),
            (range("10.32.0.0").unwrap_err(), "as in 10.32.0.0/24"),
            (net("lan").unwrap_err(), "write it as 10.9.0.0/24"),
            (word::<EspUse>("yes").unwrap_err(), "never, auto or always"),
            (node_name("a_b").unwrap_err(), "letters, digits and hyphens"),
            (
                advertise("fe80::1%eth0", 1).unwrap_err(),
                "only on one link",
            ),
            (advertise("fe80::1", 1).unwrap_err(), "use a global"),
            (advertise("192.0.2", 1).unwrap_err(), "an IP address"),
            (advertise("a.example:x", 1).unwrap_err(), "NAME:PORT"),
            (advertise("a b", 1).unwrap_err(), "or DNS name"),
            (advertise("0.0.0.0", 1).unwrap_err(), "can't reach it"),
            (collector("192.0.2").unwrap_err(), "write it as HOST"),
            (collector("flows:http").unwrap_err(), "write it as HOST"),
            (collector("0.0.0.0").unwrap_err(), "not a valid collector"),
        ] {
            assert!(error.contains(want), "{error}");
        }
    }
}
