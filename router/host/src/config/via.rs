//! Reads the addresses that a user adds to an invitation: those of its members (`weft up --via`),
//! and those of the host that it is for (`weft token --for`).

use std::net::SocketAddr;

use anyhow::{Context, bail};
use weft_core::token::MAX_ADDRESSES;
use weft_model::control::Via;

use super::typed::{self, Advertised, ValueError, can_be_reached};
use crate::system::host_addresses::resolve;

/// Length of a node's short id.
const ID_LENGTH: usize = 8;

/// Reads each `ADDRESS`, or `ID=ADDRESS` for one member, as `weft up --on` writes it. `port` is the
/// default.
pub fn of_members(texts: &[String], port: u16) -> anyhow::Result<Vec<Via>> {
    let mut all = Vec::new();
    for text in texts {
        let (member, address) = match typed::bare(text).split_once('=') {
            Some((id, address)) if id.len() == ID_LENGTH => (Some(id.to_lowercase()), address),
            _ => (None, text.as_str()),
        };
        let found = addresses(address, port).context("--via")?;
        all.extend(found.into_iter().map(|at| Via {
            member: member.clone(),
            at,
        }));
    }

    if all.iter().filter(|via| via.member.is_none()).count() > MAX_ADDRESSES {
        bail!("--via: give at most {MAX_ADDRESSES} addresses; one that works is enough");
    }
    Ok(all)
}

/// Reads an IP address or looks up a DNS name, with an optional port.
pub fn addresses(text: &str, port: u16) -> anyhow::Result<Vec<SocketAddr>> {
    let name = match typed::advertise(text, port) {
        Ok(Advertised::Address(addr)) => return Ok(vec![addr]),
        Ok(Advertised::Name(name)) => name,
        Err(ValueError::NotAdvertisable { text, why }) => bail!("can't use \"{text}\": {why}"),
        Err(error) => return Err(error.into()),
    };

    let mut found = resolve(name.as_str()).with_context(|| format!("can't resolve {name}"))?;
    found.retain(|addr| can_be_reached(addr.ip()));
    if found.is_empty() {
        bail!("{name} has no address that other hosts can reach");
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> anyhow::Result<Vec<Via>> {
        of_members(&[text.to_owned()], 7000)
    }

    #[test]
    fn address_may_have_a_port_and_a_member() {
        for (text, member, at) in [
            (" 192.0.2.7", None, "192.0.2.7:7000"),
            ("192.0.2.7:9", None, "192.0.2.7:9"),
            (
                "P3PEMLY5=2001:db8::7",
                Some("p3pemly5"),
                "[2001:db8::7]:7000",
            ),
        ] {
            let (member, at) = (member.map(str::to_owned), at.parse().unwrap());
            assert_eq!(read(text).unwrap(), [Via { member, at }]);
        }
    }

    #[test]
    fn useless_address_is_refused_with_the_flag() {
        for text in [
            "",
            "127.0.0.1",
            "192.0.2",
            "192.0.2.7:0",
            "h1=192.0.2.7",
            "root@h1",
        ] {
            let error = format!("{:#}", read(text).unwrap_err());
            assert!(error.starts_with("--via: "), "{error}");
        }
    }
}
