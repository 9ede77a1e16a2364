//! Decides at the start whether to create, join or resume a cluster, and chooses the address range
//! of a new one.

use std::fmt::Display;

use anyhow::{Result, anyhow, bail};
use ipnet::Ipv4Net;
use weft_model::in_use::{InUse, User, free_range, losers, named, users};
use weft_model::{AddressPlan, ClusterId};

use crate::background::Origin;

/// The cluster that this host is a member of.
pub(super) struct Membership {
    pub(crate) cluster: ClusterId,
    /// `None` if the database is lost and only the file `member` is left.
    pub(crate) range: Option<Ipv4Net>,
    /// Why this host can't join another cluster directly, as a continuation of "cluster X, which".
    pub(super) holds: Option<String>,
}

/// Decides how the node comes to its cluster. `token`: cluster of the invitation; `range`:
/// configured address range.
pub(super) fn origin(
    stored: Option<&Membership>,
    token: Option<&ClusterId>,
    range: Option<Ipv4Net>,
) -> Result<Origin> {
    let Some(stored) = stored else {
        return Ok(match token {
            Some(_) => Origin::Joined,
            None => Origin::Founded,
        });
    };

    if let Some(token) = token
        && *token != stored.cluster
    {
        return match &stored.holds {
            None => Ok(Origin::Joined),
            Some(why) => Err(other_cluster(stored.cluster, token, why)),
        };
    }

    if let (Some(requested), Some(range)) = (range, stored.range)
        && requested != range
    {
        bail!(
            "the cluster's range is {range}, not {requested}, and can't be changed later: omit it \
             from the flags and from weft.toml"
        );
    }
    Ok(Origin::Returned)
}

/// Error for an invitation to another cluster, if this host would lose something by joining it.
pub fn other_cluster(own: impl Display, token: &ClusterId, why: &str) -> anyhow::Error {
    anyhow!(
        "this host is a member of cluster {own}, which {why}, and the token is for cluster \
         {token}. To leave the old cluster permanently: weft reset, then weft up --join TOKEN"
    )
}

/// Address range for a new cluster.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FoundingRange {
    pub(crate) range: Ipv4Net,
    /// Why it is not the default range, if none was configured.
    pub(super) reason: Option<String>,
}

/// Chooses a range that is not in use on this host. Returns an error if the configured one is in
/// use.
pub(super) fn founding_range(
    requested: Option<Ipv4Net>,
    in_use: &[InUse],
) -> Result<FoundingRange> {
    let wanted = requested.unwrap_or(AddressPlan::DEFAULT_RANGE);
    if requested.is_some() && losers(&[wanted], in_use).is_empty() {
        return Ok(FoundingRange {
            range: wanted,
            reason: None,
        });
    }

    let users = users(&wanted, in_use);
    let taken = format!("{wanted} is in use on this host: {}", named(&users));
    let Some(range) = free_range(in_use) else {
        bail!("{taken}; no other private range is free: choose other addresses with --range");
    };
    if requested.is_some() {
        bail!("{taken}; this range is free: --range {range}");
    }

    let reason = (range != wanted).then_some(taken);
    Ok(FoundingRange { range, reason })
}

/// Returns the address of the SSH client: the first word of `SSH_CONNECTION` (ssh(1)).
pub(super) fn login(connection: &str) -> Option<InUse> {
    let client = connection.split(' ').next()?.parse().ok()?;
    InUse::one(client, User::Login)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: ClusterId = ClusterId([1; 16]);
    const OTHER: ClusterId = ClusterId([2; 16]);

    fn net(text: &str) -> Ipv4Net {
        text.parse().unwrap()
    }

    fn member(range: Option<&str>) -> Membership {
        Membership {
            cluster: HERE,
            range: range.map(net),
            holds: Some("has other members".to_owned()),
        }
    }

    #[test]
    fn new_host_joins_with_a_token_and_creates_a_cluster_without() {
        let requested = Some(net("10.9.0.0/16"));
        assert_eq!(origin(None, Some(&OTHER), None).unwrap(), Origin::Joined);
        assert_eq!(origin(None, None, requested).unwrap(), Origin::Founded);
    }

    #[test]
    fn member_returns_to_its_cluster_and_joins_no_other() {
        let stored = member(Some("10.32.0.0/12"));
        assert_eq!(origin(Some(&stored), None, None).unwrap(), Origin::Returned);
        let again = origin(Some(&stored), Some(&HERE), None).unwrap();
        assert_eq!(again, Origin::Returned);
        let refused = origin(Some(&stored), Some(&OTHER), None).unwrap_err();
        assert!(refused.to_string().contains("weft reset"), "{refused}");
        let alone = Membership {
            holds: None,
            ..member(None)
        };
        let moves = origin(Some(&alone), Some(&OTHER), None).unwrap();
        assert_eq!(moves, Origin::Joined);
    }

    #[test]
    fn member_keeps_its_range() {
        let stored = member(Some("10.32.0.0/12"));
        let same = origin(Some(&stored), None, Some(net("10.32.0.0/12"))).unwrap();
        assert_eq!(same, Origin::Returned);
        let refused = origin(Some(&stored), None, Some(net("10.9.0.0/16"))).unwrap_err();
        assert!(refused.to_string().contains("omit it"), "{refused}");
        // If the present range is unknown, the configured one is accepted.
        let unknown = origin(Some(&member(None)), None, Some(net("10.9.0.0/16")));
        assert_eq!(unknown.unwrap(), Origin::Returned);
    }

    fn used(net_text: &str, device: &str) -> InUse {
        let (net, by) = (net(net_text), User::Device(device.to_owned()));
        InUse { net, by }
    }

    #[test]
    fn new_cluster_gets_a_free_range_and_the_reason() {
        let quiet = founding_range(None, &[used("192.0.2.0/24", "eth0")]).unwrap();
        assert_eq!((quiet.range, quiet.reason), (net("10.32.0.0/12"), None));
        let pods = [used("10.42.0.0/24", "cni0")];
        let beside = founding_range(None, &pods).unwrap();
        assert_eq!(beside.range, net("10.48.0.0/12"));
        let reason = beside.reason.unwrap();
        assert_eq!(
            reason,
            "10.32.0.0/12 is in use on this host: 10.42.0.0/24 (cni0)"
        );
        let by = User::Route(Some("tun0".to_owned()));
        let wide = [InUse {
            net: net("10.0.0.0/8"),
            by,
        }];
        let beside = founding_range(None, &wide).unwrap();
        assert!(
            beside
                .reason
                .unwrap()
                .ends_with("10.0.0.0/8 (a route by tun0)")
        );
        assert_eq!(
            founding_range(Some(net("10.99.0.0/16")), &wide)
                .unwrap()
                .range,
            net("10.99.0.0/16")
        );
    }

    #[test]
    fn occupied_range_is_refused_with_a_free_one() {
        let in_use = [used("10.42.0.0/24", "cni0"), used("10.48.0.0/16", "eth1")];
        let requested = |range: &str| founding_range(Some(net(range)), &in_use);
        let refused = requested("10.40.0.0/13").unwrap_err().to_string();
        assert!(refused.contains("10.42.0.0/24 (cni0)"), "{refused}");
        let (_, named) = refused.split_once("--range ").unwrap();
        assert_eq!(requested(named).unwrap().range, net(named));
        let other = requested("10.43.0.0/16").unwrap();
        assert_eq!((other.range, other.reason), (net("10.43.0.0/16"), None));
    }

    #[test]
    fn ssh_client_is_found_in_the_environment() {
        let found = login("10.40.9.9 50122 192.0.2.10 22").unwrap();
        assert_eq!(found.net, net("10.40.9.9/32"));
        assert_eq!(login("2001:db8::9 50122 2001:db8::1 22"), None);
        assert_eq!(login(""), None);
    }
}
