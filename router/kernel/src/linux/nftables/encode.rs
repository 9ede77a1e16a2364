//! Builds netlink messages that create nftables objects. weft needs them for tables that the kernel
//! deletes with the socket that created them: with nft(8), which opens its own socket, such a table
//! would disappear at once.

use crate::linux::netlink::nfnetlink::{Batch, kind};
use crate::linux::netlink::raw::{CREATE, push, terminated};

pub(crate) const NFT_MSG_NEWTABLE: u16 = 0;
const NFT_MSG_NEWCHAIN: u16 = 3;
pub(crate) const NFT_MSG_NEWRULE: u16 = 6;
const NFT_MSG_DELRULE: u16 = 8;
pub(crate) const NFT_MSG_NEWSET: u16 = 9;
pub(crate) const NFT_MSG_NEWSETELEM: u16 = 12;
pub(crate) const NFT_MSG_DELSETELEM: u16 = 14;
pub(crate) const APPEND: u16 = 0x800;
const NFT_TABLE_F_OWNER: u32 = 2;
pub(crate) const PRE_ROUTING: u32 = 0;
pub(crate) const FORWARD: u32 = 2;
pub(crate) const LOCAL_OUT: u32 = 3;
/// Runs before other chains of the type, which would not see packets that an earlier chain has
/// translated.
pub(crate) const AFTER_CONNTRACK: i32 = -200 + 10;
pub(crate) const DROP: u32 = 0;
pub(crate) const ACCEPT: u32 = 1;
/// `NFTA_LIST_ELEM`.
pub(crate) const ITEM: u16 = 1;
/// `NFTA_DATA_VALUE`.
pub(crate) const VALUE: u16 = 1;
/// `NFTA_DATA_VERDICT`.
const VERDICT: u16 = 2;
/// `NFT_GOTO`.
const GOTO: u32 = (-4_i32).cast_unsigned();
/// `NFT_JUMP`.
const JUMP: u32 = (-3_i32).cast_unsigned();
/// `NFT_CMP_EQ`, `NFT_CMP_NEQ`, `NFT_CMP_GTE`.
const EQUAL: u32 = 0;
const UNEQUAL: u32 = 1;
pub(crate) const AT_LEAST: u32 = 5;
const CT_STATE: u32 = 0;
const CT_STATE_INVALID: u32 = 1;
pub(crate) const META_MARK: u32 = 3;
/// `NFT_BITWISE_LSHIFT`.
const LEFT: u32 = 1;
pub(crate) const META_NFPROTO: u32 = 15;
pub(crate) const META_L4PROTO: u32 = 16;
pub(crate) const NFPROTO_IPV4: u8 = 2;
pub(crate) const NFPROTO_IPV6: u8 = 10;
pub(crate) const NETWORK_HEADER: u32 = 1;
pub(crate) const TRANSPORT_HEADER: u32 = 2;
/// `NFT_REG_VERDICT`, `NFT_REG_1`.
const REG_VERDICT: u32 = 0;
pub(crate) const REG: u32 = 1;

pub(crate) struct Chain {
    name: &'static str,
    kind: &'static str,
    hook: u32,
    priority: i32,
}

pub(crate) const fn chain(
    name: &'static str,
    kind: &'static str,
    hook: u32,
    priority: i32,
) -> Chain {
    Chain {
        name,
        kind,
        hook,
        priority,
    }
}

/// Returns the name of an owned table. The socket's port makes it unique, because the old and the
/// new daemon both have one during a handover.
///
/// `nft list ruleset` includes the table, and loading that text would fail as a whole because of
/// the owner. nft ignores the trailing space, so it loads a copy, which disappears when nft exits.
pub(crate) fn owned_name(purpose: &str, port: u32) -> String {
    format!("weft_{purpose}_{port} ")
}

/// Creates a table that is deleted with the socket and that no other program can change.
pub(crate) fn new_table(batch: &mut Batch, table: &str) {
    batch.add(kind(NFT_MSG_NEWTABLE), CREATE, |body| {
        push(body, 1, &terminated(table));
        push(body, 2, &NFT_TABLE_F_OWNER.to_be_bytes());
    });
}

pub(crate) fn new_chain(batch: &mut Batch, table: &str, chain: Chain) {
    let hook = numbers(&[(1, chain.hook), (2, chain.priority.cast_unsigned())]);
    batch.add(kind(NFT_MSG_NEWCHAIN), CREATE, |body| {
        push(body, 1, &terminated(table));
        push(body, 3, &terminated(chain.name));
        push(body, 4, &hook);
        push(body, 5, &ACCEPT.to_be_bytes());
        push(body, 7, &terminated(chain.kind));
    });
}

/// Creates a chain without a hook, for jumps from other chains.
pub(crate) fn new_chain_without_hook(batch: &mut Batch, table: &str, chain: &str) {
    batch.add(kind(NFT_MSG_NEWCHAIN), CREATE, |body| {
        push(body, 1, &terminated(table));
        push(body, 3, &terminated(chain));
    });
}

pub(crate) fn new_rule(batch: &mut Batch, table: &str, chain: &str, rule: &[u8]) {
    batch.add(kind(NFT_MSG_NEWRULE), CREATE | APPEND, |body| {
        push(body, 1, &terminated(table));
        push(body, 2, &terminated(chain));
        push(body, 4, rule);
    });
}

/// Deletes one rule of a chain, or all.
pub(crate) fn delete_rules(batch: &mut Batch, table: &str, chain: &str, handle: Option<u64>) {
    batch.add(kind(NFT_MSG_DELRULE), 0, |body| {
        push(body, 1, &terminated(table));
        push(body, 2, &terminated(chain));
        if let Some(handle) = handle {
            push(body, 3, &handle.to_be_bytes());
        }
    });
}

pub(crate) fn nested(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    push(&mut body, kind, value);
    body
}

pub(crate) fn expression(name: &str, data: &[u8]) -> Vec<u8> {
    let mut body = nested(1, &terminated(name));
    push(&mut body, 2, data);
    nested(ITEM, &body)
}

pub(crate) fn numbers(of: &[(u16, u32)]) -> Vec<u8> {
    of.iter()
        .flat_map(|(kind, number)| nested(*kind, &number.to_be_bytes()))
        .collect()
}

/// Matches `ct state != invalid`, which is every packet in a chain of type `nat`. Such a rule
/// enables connection tracking in the namespace, which these chains need.
pub(crate) fn tracked() -> Vec<u8> {
    let state = expression("ct", &numbers(&[(1, REG), (2, CT_STATE)]));
    [state, compare(UNEQUAL, &CT_STATE_INVALID.to_ne_bytes())].concat()
}

pub(crate) fn meta(key: u32) -> Vec<u8> {
    meta_to(key, REG)
}

pub(crate) fn meta_to(key: u32, to: u32) -> Vec<u8> {
    expression("meta", &numbers(&[(2, key), (1, to)]))
}

pub(crate) fn is_meta(key: u32, value: &[u8]) -> Vec<u8> {
    [meta(key), is_equal(value)].concat()
}

pub(crate) fn is_equal(value: &[u8]) -> Vec<u8> {
    compare(EQUAL, value)
}

pub(crate) fn compare(operator: u32, value: &[u8]) -> Vec<u8> {
    let mut data = numbers(&[(1, REG), (2, operator)]);
    push(&mut data, 3, &nested(VALUE, value));
    expression("cmp", &data)
}

/// Matches packets with any of these bits in their mark.
pub(crate) fn is_marked(bits: u32) -> Vec<u8> {
    let mut mask = numbers(&[(1, REG), (2, REG), (3, 4)]);
    push(&mut mask, 4, &nested(VALUE, &bits.to_ne_bytes()));
    push(&mut mask, 5, &nested(VALUE, &[0; 4]));

    [
        meta(META_MARK),
        expression("bitwise", &mask),
        compare(UNEQUAL, &[0; 4]),
    ]
    .concat()
}

/// Shifts a register to the left by a number of bits.
pub(crate) fn shifted(word: u32, by: u32) -> Vec<u8> {
    let mut data = numbers(&[(1, word), (2, word), (3, 4), (6, LEFT)]);
    push(&mut data, 7, &nested(VALUE, &by.to_ne_bytes()));
    expression("bitwise", &data)
}

pub(crate) fn payload(base: u32, offset: u32, length: u32, to: u32) -> Vec<u8> {
    let data = [(1, to), (2, base), (3, offset), (4, length)];
    expression("payload", &numbers(&data))
}

pub(crate) fn verdict(code: u32) -> Vec<u8> {
    let mut data = numbers(&[(1, REG_VERDICT)]);
    push(&mut data, 2, &nested(VERDICT, &numbers(&[(1, code)])));
    expression("immediate", &data)
}

/// Builds the verdict that continues in another chain without returning.
pub(crate) fn goto(chain: &str) -> Vec<u8> {
    to_chain(GOTO, chain)
}

pub(crate) fn jump(chain: &str) -> Vec<u8> {
    let mut data = numbers(&[(1, REG_VERDICT)]);
    push(&mut data, 2, &to_chain(JUMP, chain));
    expression("immediate", &data)
}

fn to_chain(code: u32, chain: &str) -> Vec<u8> {
    let mut data = numbers(&[(1, code)]);
    push(&mut data, 2, &terminated(chain));
    nested(VERDICT, &data)
}

/// Looks up the key that begins in register `key` and stores the result from register `to` on.
/// Register 0 takes a verdict. If the map has no such key, the packet continues with the next rule.
pub(crate) fn look_up(name: &str, id: u32, key: u32, to: u32) -> Vec<u8> {
    let mut data = nested(1, &terminated(name));
    data.extend(numbers(&[(2, key), (3, to), (4, id)]));
    expression("lookup", &data)
}

/// Loads a constant for the following expression.
pub(crate) fn load(value: &[u8]) -> Vec<u8> {
    load_to(value, REG)
}

pub(crate) fn load_to(value: &[u8], register: u32) -> Vec<u8> {
    let mut data = numbers(&[(1, register)]);
    push(&mut data, 2, &nested(VALUE, value));
    expression("immediate", &data)
}
