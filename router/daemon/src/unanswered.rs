//! The message for a join that no member has answered.

use std::net::SocketAddr;
use std::time::Duration;

use weft_model::public::is_public;
use weft_model::underlay::UnderlayAddr;

const BEGINNING: &str = "no answer from ";
/// Precedes the advice.
const SEPARATOR: &str = ". ";
/// Advice for all joins.
pub const WITHOUT_UDP: &str =
    "If a network blocks all UDP, give a member a TCP port: weft config set tcp-port 443";

/// Says what was tried, and what to do. `given` has the addresses of `--via`, and `port` is the one
/// at which the token's first member listens.
pub(crate) fn message(
    tried: &[UnderlayAddr],
    after: Duration,
    given: &[SocketAddr],
    port: Option<u16>,
) -> String {
    let mut listed: Vec<String> = Vec::new();
    for text in tried.iter().map(ToString::to_string) {
        if !listed.contains(&text) {
            listed.push(text);
        }
    }
    let Some(best) = most_likely(tried, given, port) else {
        return "no DNS name in the invitation has an address; check this host's resolver, or add: \
                --via ADDRESS"
            .to_owned();
    };

    let open = format!(
        "UDP port {} on {}, in its firewall and in its provider's security group",
        best.port(),
        best.ip()
    );
    let remedy = if given.is_empty() && !(best.is_ipv4() && is_public(best.ip())) {
        format!(
            "If the member is in another network, add its public address: --via ADDRESS. Otherwise open {open}"
        )
    } else {
        format!("Open {open}. If the member has another address now, add it: --via ADDRESS")
    };
    format!(
        "{BEGINNING}{} within {} s{SEPARATOR}{remedy}. If its router lets nothing in, create the \
         token with: weft token --for THIS-HOST. {WITHOUT_UDP}. A member that is down does not \
         answer either, and neither does one with a newer secret than the token",
        listed.join(", "),
        after.as_secs(),
    )
}

/// Returns the part of such a message that says what was tried, or `None` for another message.
pub fn attempts(message: &str) -> Option<&str> {
    let (attempts, _) = message.split_once(SEPARATOR)?;
    attempts.starts_with(BEGINNING).then_some(attempts)
}

/// Returns the address that should have answered. Another port than the member's own is most often
/// one that a router has chosen for a single peer.
fn most_likely(
    tried: &[UnderlayAddr],
    given: &[SocketAddr],
    port: Option<u16>,
) -> Option<SocketAddr> {
    let udp = tried.iter().filter_map(|addr| addr.udp());
    udp.min_by_key(|addr| {
        (
            !given.contains(addr),
            Some(addr.port()) != port,
            addr.is_ipv6(),
            !is_public(addr.ip()),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRIVATE: &str = "172.20.0.5:6783";
    const PUBLIC: &str = "192.0.2.7:6783";

    fn text(tried: &[&str], given: &[&str]) -> String {
        let parse = |all: &[&str]| {
            all.iter()
                .map(|at| at.parse().unwrap())
                .collect::<Vec<SocketAddr>>()
        };
        let tried: Vec<UnderlayAddr> = parse(tried).into_iter().map(Into::into).collect();
        message(&tried, Duration::from_secs(15), &parse(given), Some(6783))
    }

    #[test]
    fn advice_names_the_address_that_should_have_answered() {
        let public = text(&[PRIVATE, PUBLIC, PRIVATE], &[]);
        assert!(
            public.contains("Open UDP port 6783 on 192.0.2.7,"),
            "{public}"
        );
        let tried = "no answer from 172.20.0.5:6783, 192.0.2.7:6783 within 15 s";
        assert_eq!(attempts(&public), Some(tried));
        assert_eq!(attempts("the cluster refused. It is full"), None);

        let given = text(&[PUBLIC, "192.0.2.8:9"], &["192.0.2.8:9"]);
        assert!(given.contains("Open UDP port 9 on 192.0.2.8,"), "{given}");
    }

    #[test]
    fn advice_asks_for_a_public_address_despite_ipv6_and_a_routers_port() {
        let error = text(&["[2001:db8::5]:6783", "192.0.2.7:50001", PRIVATE], &[]);
        let advice = "--via ADDRESS. Otherwise open UDP port 6783 on 172.20.0.5,";
        assert!(error.contains(advice), "{error}");
    }
}
