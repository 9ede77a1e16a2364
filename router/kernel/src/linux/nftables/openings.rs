//! Writes weft's rules into other programs' tables.
//!
//! It uses netlink, because iptables refuses a table in which nft(8) has written a condition on
//! the connection. Such tables need iptables' own extension.

use std::io;

use weft_model::layout::{HOST_VETH, LOOP_VETH};

use crate::firewall::RULE_COMMENT;
use crate::firewall::openings::{DOCKER_USER, Opening, Openings};
use crate::firewall::table::{Hook, Owner, Table};
use crate::linux::netlink::nfnetlink::{Batch, NFTA_RULE_USERDATA, kind, open};
use crate::linux::netlink::raw::{CREATE, push, terminated};
use crate::linux::nftables::encode::{
    ACCEPT, APPEND, FORWARD, NFT_MSG_NEWRULE, REG, chain, delete_rules, expression, is_equal,
    is_meta, jump, new_chain, numbers, verdict,
};
use crate::linux::nftables::xtables;

const META_IIFNAME: u32 = 6;
const META_OIFNAME: u32 = 7;
const CT_DIRECTION: u32 = 1;
const NFTA_RULE_POSITION: u16 = 6;

/// Replaces weft's rules in a table that was read at this generation.
///
/// # Errors
/// `ERESTART` if any rule has changed since. A reloaded table reuses its handles for other rules.
pub(crate) fn replace(table: &Table, openings: &Openings, generation: u32) -> io::Result<()> {
    let mut batch = Batch::at_generation(table.family, generation);
    for (chain, rules) in &table.rules.chains {
        for rule in rules.iter().filter(|rule| Opening::of(rule).is_some()) {
            delete_rules(&mut batch, &table.name, chain, Some(rule.handle));
        }
    }

    let mut comment = vec![0, RULE_COMMENT.len() as u8 + 1];
    comment.extend(terminated(RULE_COMMENT));
    for (at, opening) in &openings.wanted {
        // iptables creates its built-in chains with their first rule.
        if *opening == Opening::DockerUser
            && table.bases(Hook::Forward).all(|base| base.name != at.chain)
        {
            new_chain(
                &mut batch,
                &table.name,
                chain("FORWARD", "filter", FORWARD, 0),
            );
        }

        let flags = if at.rule.is_some() {
            CREATE
        } else {
            CREATE | APPEND
        };
        batch.add(kind(NFT_MSG_NEWRULE), flags, |body| {
            push(body, 1, &terminated(&table.name));
            push(body, 2, &terminated(&at.chain));
            push(body, 4, &expressions(*opening, table.owner()));
            push(body, NFTA_RULE_USERDATA, &comment);
            if let Some(handle) = at.rule {
                push(body, NFTA_RULE_POSITION, &handle.to_be_bytes());
            }
        });
    }
    open()?.transact(&batch.finish())
}

fn expressions(opening: Opening, owner: Owner) -> Vec<u8> {
    let (side, device) = match opening {
        Opening::Outgoing => (META_IIFNAME, HOST_VETH),
        Opening::Copies => (META_OIFNAME, LOOP_VETH),
        _ => (META_OIFNAME, HOST_VETH),
    };
    let mut rule = is_meta(side, &terminated(device));

    match (opening, owner) {
        (Opening::Replies, Owner::Iptables | Owner::Ufw) => rule.extend(xtables::is_reply()),
        (Opening::Replies, _) => {
            rule.extend(expression("ct", &numbers(&[(1, REG), (2, CT_DIRECTION)])));
            rule.extend(is_equal(&[1]));
        }
        _ => {}
    }

    rule.extend(expression("counter", &[]));
    rule.extend(match opening {
        Opening::DockerUser => jump(DOCKER_USER),
        _ => verdict(ACCEPT),
    });
    rule
}
