//! Resolves the names of hosts. A static program must not use the C library for that: it would load
//! this host's NSS modules, which are built for another version of it, and crash.

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use nix::sys::socket::SockaddrStorage;
use weft_dns::ResolvConf;

use super::lookup;

const HOSTS: &str = "/etc/hosts";

/// Returns the addresses of `HOST:PORT`. Blocks until a name server has answered.
pub fn resolve(host_and_port: &str) -> io::Result<Vec<SocketAddr>> {
    if !cfg!(target_feature = "crt-static") {
        return Ok(host_and_port.to_socket_addrs()?.collect());
    }
    if let Ok(address) = host_and_port.parse() {
        return Ok(vec![address]);
    }

    let parts = host_and_port.rsplit_once(':');
    let parts = parts.and_then(|(name, port)| Some((name, port.parse::<u16>().ok()?)));
    let (name, port) = parts.ok_or_else(|| io::Error::other("it has no valid port"))?;
    let found = look_up(&resolv_conf(), name)?.addresses;
    Ok(found.into_iter().map(|ip| (ip, port).into()).collect())
}

/// Looks a name up in `/etc/hosts`, where its TTL is 0, and then at these servers.
pub(crate) fn look_up(conf: &ResolvConf, name: &str) -> io::Result<lookup::Addresses> {
    let hosts = fs::read(HOSTS).unwrap_or_default();
    match in_hosts(&String::from_utf8_lossy(&hosts), name) {
        addresses if addresses.is_empty() => in_dns(conf, name),
        addresses => Ok(lookup::Addresses {
            addresses,
            ttl: Duration::ZERO,
        }),
    }
}

/// Like [`resolve`], on a thread of its own.
pub async fn resolve_async(host_and_port: String) -> io::Result<Vec<SocketAddr>> {
    tokio::task::spawn_blocking(move || resolve(&host_and_port)).await?
}

/// Returns the addresses of a name in the text of hosts(5).
fn in_hosts(text: &str, name: &str) -> Vec<IpAddr> {
    let name = name.trim_end_matches('.');
    let lines = text.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let address = words.next()?.parse().ok()?;
        let has_name = words.any(|word| word.trim_end_matches('.').eq_ignore_ascii_case(name));
        has_name.then_some(address)
    });
    lines.collect()
}

fn in_dns(conf: &ResolvConf, name: &str) -> io::Result<lookup::Addresses> {
    let mut failure = None;
    for candidate in candidates(name, &conf.search) {
        for server in &conf.servers {
            match lookup::addresses(*server, conf.timeout, &candidate) {
                Ok(Some(found)) if !found.addresses.is_empty() => return Ok(found),
                // The first answer decides: this candidate has no address.
                Ok(_) => break,
                Err(error) => failure = Some(error),
            }
        }
    }

    let cause = failure.map(|error| crate::error::one_line(&error));
    Err(io::Error::other(cause.unwrap_or_else(|| {
        format!("neither {HOSTS} nor DNS has this name")
    })))
}

/// Returns the full names to try, in the order of resolv.conf(5) with its default `ndots`.
fn candidates(name: &str, search: &[String]) -> Vec<String> {
    if let Some(absolute) = name.strip_suffix('.') {
        return vec![absolute.to_owned()];
    }

    let completed = search
        .iter()
        .map(|domain| format!("{name}.{}", domain.trim_end_matches('.')));
    let mut all: Vec<String> = completed.collect();
    all.insert(
        if name.contains('.') { 0 } else { all.len() },
        name.to_owned(),
    );
    all
}

/// Reads the host's `resolv.conf`.
pub fn resolv_conf() -> ResolvConf {
    let text = fs::read("/etc/resolv.conf").unwrap_or_default();
    let interface = |name: &str| nix::net::if_::if_nametoindex(name).ok();
    ResolvConf::parse(&String::from_utf8_lossy(&text), interface)
}

pub(crate) fn socket_address(address: &SockaddrStorage) -> Option<SocketAddr> {
    if let Some(v4) = address.as_sockaddr_in() {
        return Some((v4.ip(), v4.port()).into());
    }
    let v6 = address.as_sockaddr_in6()?;
    Some((v6.ip(), v6.port()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_file_is_read_as_people_write_it() {
        let text =
            "# h1\r\n192.0.2.1\tH1.example.org. h1 # h2\r\n\n2001:db8::1 h1\nbad h1\n192.0.2.2 h10";
        let found = |name| Vec::from_iter(in_hosts(text, name).iter().map(IpAddr::to_string));
        assert_eq!(found("h1"), ["192.0.2.1", "2001:db8::1"]);
        assert_eq!(found("h1.example.org"), ["192.0.2.1"]);
        assert!(found("h2").is_empty());
    }

    #[test]
    fn only_short_names_try_the_search_domains_first() {
        let search = ["a.example.".to_owned(), "b.example".to_owned()];
        assert_eq!(
            candidates("h1", &search),
            ["h1.a.example", "h1.b.example", "h1"]
        );
        assert_eq!(
            candidates("h1.org", &search[..1]),
            ["h1.org", "h1.org.a.example"]
        );
        assert_eq!(candidates("h1.", &search), ["h1"]);
    }
}
