//! Reads nf_tables by netlink instead of running nft, which would list whole maps. Reading chains
//! and rules takes microseconds.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::ops::ControlFlow;

use nix::sys::socket::SockProtocol;

pub(crate) use crate::firewall::table::{Hook, TableFamily};
use crate::linux::netlink::raw::{
    ACK, DUMP, Message, RawSocket, Request, attribute, attributes, be32, be64, push, terminated,
    text,
};

const NFNL_SUBSYS_NFTABLES: u16 = 10;
const NFNL_MSG_BATCH_BEGIN: u16 = 16;
const NFNL_MSG_BATCH_END: u16 = 17;
const NFNL_BATCH_GENID: u16 = 1;
const NFT_MSG_GETTABLE: u16 = 1;
const NFT_MSG_GETCHAIN: u16 = 4;
const NFT_MSG_GETRULE: u16 = 7;
const NFT_MSG_GETSET: u16 = 10;
const NFT_MSG_GETSETELEM: u16 = 13;
const NFT_MSG_GETGEN: u16 = 16;
const NFTA_GEN_ID: u16 = 1;
const NFTA_TABLE_NAME: u16 = 1;
const NFTA_TABLE_FLAGS: u16 = 2;
const NFT_TABLE_F_DORMANT: u32 = 1;
const NFTA_CHAIN_TABLE: u16 = 1;
const NFTA_CHAIN_NAME: u16 = 3;
const NFTA_CHAIN_HOOK: u16 = 4;
const NFTA_CHAIN_POLICY: u16 = 5;
const NFTA_CHAIN_TYPE: u16 = 7;
const NFTA_HOOK_HOOKNUM: u16 = 1;
const NFTA_RULE_TABLE: u16 = 1;
const NFTA_RULE_CHAIN: u16 = 2;
const NFTA_RULE_HANDLE: u16 = 3;
const NFTA_RULE_EXPRESSIONS: u16 = 4;
pub(crate) const NFTA_RULE_USERDATA: u16 = 7;
const NFTA_SET_TABLE: u16 = 1;
const NFTA_SET_NAME: u16 = 2;
const NFTA_SET_FLAGS: u16 = 3;
const NFT_SET_TIMEOUT: u32 = 0x10;
const NFT_SET_EVAL: u32 = 0x20;
const NFTA_SET_ELEM_LIST_TABLE: u16 = 1;
const NFTA_SET_ELEM_LIST_SET: u16 = 2;
const NFTA_SET_ELEM_LIST_ELEMENTS: u16 = 3;
const NFTA_SET_ELEM_KEY: u16 = 1;
const NFTA_SET_ELEM_EXPIRATION: u16 = 5;
const NFTA_SET_ELEM_EXPR: u16 = 7;
/// The attributes that define an element, unlike counters: `NFTA_SET_ELEM_KEY`, `_DATA`, `_FLAGS`,
/// `_KEY_END`.
const NFTA_SET_ELEM_LASTING: [u16; 4] = [1, 2, 3, 10];
const NFTA_DATA_VALUE: u16 = 1;
const NFTA_EXPR_NAME: u16 = 1;
const NFTA_EXPR_DATA: u16 = 2;
const NFTA_COUNTER_BYTES: u16 = 1;
const NFTA_COUNTER_PACKETS: u16 = 2;
/// Type of a rule's comment in libnftnl's userdata.
const COMMENT: u8 = 0;
const NF_INET_LOCAL_IN: u32 = 1;
const NF_INET_FORWARD: u32 = 2;
const NF_INET_LOCAL_OUT: u32 = 3;
const NF_INET_POST_ROUTING: u32 = 4;
const NF_DROP: u32 = 0;
/// Length of `struct nfgenmsg`: family, version, resource ID.
pub(crate) const HEADER: usize = 4;

impl TableFamily {
    fn number(self) -> u8 {
        match self {
            TableFamily::Inet => 1,
            TableFamily::Ip => 2,
            TableFamily::Ip6 => 10,
            TableFamily::Netdev => 5,
            TableFamily::Other(n) => n,
        }
    }

    fn from_number(number: u8) -> Self {
        match number {
            1 => TableFamily::Inet,
            2 => TableFamily::Ip,
            10 => TableFamily::Ip6,
            5 => TableFamily::Netdev,
            n => TableFamily::Other(n),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Chain {
    pub(crate) family: TableFamily,
    pub(crate) table: String,
    pub(crate) name: String,
    /// `None` for regular chains, which other chains jump to.
    pub(crate) hook: Option<Hook>,
    pub(crate) drops: bool,
    /// Whether it has the type `route`.
    pub(crate) reroutes: bool,
}

/// An nf_tables transaction, which is applied completely or not at all.
pub(crate) struct Batch {
    family: TableFamily,
    requests: Vec<Request>,
}

impl Batch {
    pub(crate) fn new(family: TableFamily) -> Self {
        Self {
            family,
            requests: vec![border(NFNL_MSG_BATCH_BEGIN)],
        }
    }

    /// Begins a transaction that fails with `ERESTART` unless the rules have this [`generation`].
    pub(crate) fn at_generation(family: TableFamily, generation: u32) -> Self {
        let mut batch = Self::new(family);
        push(
            &mut batch.requests[0].body,
            NFNL_BATCH_GENID,
            &generation.to_be_bytes(),
        );
        batch
    }

    /// Adds a message. `write` appends its attributes.
    pub(crate) fn add(&mut self, kind: u16, flags: u16, write: impl FnOnce(&mut Vec<u8>)) {
        let mut body = vec![self.family.number(), 0, 0, 0];
        write(&mut body);
        self.requests.push(Request { kind, flags, body });
    }

    /// Returns the length of all messages so far.
    pub(crate) fn bytes(&self) -> usize {
        self.requests.iter().map(Request::bytes).sum()
    }

    /// Returns the messages to send.
    pub(crate) fn finish(mut self) -> Vec<Request> {
        if let Some(last) = self.requests.last_mut() {
            last.flags |= ACK;
        }
        self.requests.push(border(NFNL_MSG_BATCH_END));
        self.requests
    }
}

fn border(kind: u16) -> Request {
    let [high, low] = NFNL_SUBSYS_NFTABLES.to_be_bytes();
    Request {
        kind,
        flags: 0,
        body: vec![0, 0, high, low],
    }
}

pub(crate) fn open() -> io::Result<RawSocket> {
    RawSocket::open(SockProtocol::NetlinkNetFilter)
}

pub(crate) fn kind(message: u16) -> u16 {
    NFNL_SUBSYS_NFTABLES << 8 | message
}

/// Returns the generation number, which changes whenever rules or sets in the calling thread's
/// namespace change.
pub(crate) fn generation() -> io::Result<u32> {
    let answers = open()?.request(kind(NFT_MSG_GETGEN), ACK, &[0; HEADER])?;
    answers
        .iter()
        .find_map(|message| be32(attribute(message.body.get(HEADER..)?, NFTA_GEN_ID)?))
        .ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))
}

/// Whether a table in the calling thread's namespace is dormant. It then lists all its rules, but
/// gets no packets.
pub(crate) fn is_dormant(family: TableFamily, table: &str) -> io::Result<bool> {
    let mut body = vec![family.number(), 0, 0, 0];
    push(&mut body, NFTA_TABLE_NAME, &terminated(table));
    let answers = match open()?.request(kind(NFT_MSG_GETTABLE), ACK, &body) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        other => other?,
    };

    let flags = answers
        .iter()
        .find_map(|message| be32(attribute(message.body.get(HEADER..)?, NFTA_TABLE_FLAGS)?));
    Ok(flags.is_some_and(|flags| flags & NFT_TABLE_F_DORMANT != 0))
}

/// Returns all chains in the calling thread's namespace.
pub(crate) fn chains() -> io::Result<Vec<Chain>> {
    let answers = open()?.request(kind(NFT_MSG_GETCHAIN), DUMP, &[0; HEADER])?;
    Ok(answers.iter().filter_map(|m| read_chain(&m.body)).collect())
}

fn read_chain(body: &[u8]) -> Option<Chain> {
    let family = TableFamily::from_number(*body.first()?);
    let attributes = body.get(HEADER..)?;

    let kind = attribute(attributes, NFTA_CHAIN_TYPE)
        .map(text)
        .unwrap_or_default();
    let is_nat = kind == "nat";
    let number = attribute(attributes, NFTA_CHAIN_HOOK)
        .map(|hook| attribute(hook, NFTA_HOOK_HOOKNUM).and_then(be32));
    let hook = number.map(|number| match number {
        Some(NF_INET_LOCAL_IN) if !is_nat => Hook::Input,
        Some(NF_INET_LOCAL_OUT) if !is_nat => Hook::Output,
        Some(NF_INET_FORWARD) => Hook::Forward,
        Some(NF_INET_POST_ROUTING) if is_nat => Hook::NatPostrouting,
        Some(NF_INET_POST_ROUTING) => Hook::Postrouting,
        _ => Hook::Elsewhere,
    });

    Some(Chain {
        family,
        table: text(attribute(attributes, NFTA_CHAIN_TABLE)?),
        name: text(attribute(attributes, NFTA_CHAIN_NAME)?),
        hook,
        drops: attribute(attributes, NFTA_CHAIN_POLICY).and_then(be32) == Some(NF_DROP),
        reroutes: kind == "route",
    })
}

/// Reads the rules of one chain or of the whole table. Returns none if it does not exist.
pub(crate) fn list_rules(
    family: TableFamily,
    table: &str,
    chain: Option<&str>,
) -> io::Result<Vec<Message>> {
    let mut body = vec![family.number(), 0, 0, 0];
    push(&mut body, NFTA_RULE_TABLE, &terminated(table));
    if let Some(chain) = chain {
        push(&mut body, NFTA_RULE_CHAIN, &terminated(chain));
    }

    match open()?.request(kind(NFT_MSG_GETRULE), DUMP, &body) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        other => other,
    }
}

/// Returns a hash of each rule, by chain and in the order of the rules. The handle alone would not
/// show `nft replace rule`, which keeps it (`nf_tables_newrule`).
pub(crate) fn rule_hashes(
    family: TableFamily,
    table: &str,
    chain: Option<&str>,
) -> io::Result<BTreeMap<String, Vec<u64>>> {
    let mut chains: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for message in list_rules(family, table, chain)? {
        let rule = message.body.get(HEADER..).unwrap_or_default();
        if let Some(chain) = attribute(rule, NFTA_RULE_CHAIN) {
            chains.entry(text(chain)).or_default().push(rule_hash(rule));
        }
    }
    Ok(chains)
}

/// Hashes a rule's handle and expressions. Of the expressions in weft's rules, only counters list
/// values that packets change.
fn rule_hash(rule: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    handle_of(rule).hash(&mut hasher);

    let expressions = attribute(rule, NFTA_RULE_EXPRESSIONS).unwrap_or_default();
    for (_, expression) in attributes(expressions) {
        let name = attribute(expression, NFTA_EXPR_NAME);
        name.hash(&mut hasher);
        if name != Some(b"counter\0") {
            attribute(expression, NFTA_EXPR_DATA).hash(&mut hasher);
        }
    }
    hasher.finish()
}

/// Counters of a set element.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counted {
    pub(crate) packets: u64,
    pub(crate) bytes: u64,
}

/// Returns the keys and counters of a set's elements, or none if the set does not exist.
pub(crate) fn counted(
    family: TableFamily,
    table: &str,
    set: &str,
) -> io::Result<Vec<(Vec<u8>, Counted)>> {
    counted_by(&open()?, family, table, set)
}

/// Like [`counted`], in the namespace of a socket.
pub(crate) fn counted_by(
    socket: &RawSocket,
    family: TableFamily,
    table: &str,
    set: &str,
) -> io::Result<Vec<(Vec<u8>, Counted)>> {
    let answers = dump_elements(socket, family, table, set, usize::MAX)?.unwrap_or_default();
    Ok(each_element(&answers).filter_map(read_element).collect())
}

/// Returns the keys of a set's elements with the milliseconds until they expire, or none if the set
/// does not exist.
pub(crate) fn expiring(
    family: TableFamily,
    table: &str,
    set: &str,
) -> io::Result<BTreeMap<Vec<u8>, u64>> {
    let answers = list_elements(family, table, set)?;
    let elements = each_element(&answers).filter_map(|element| {
        let millis = be64(attribute(element, NFTA_SET_ELEM_EXPIRATION)?)?;
        Some((key_of(element)?.to_vec(), millis))
    });
    Ok(elements.collect())
}

/// Hashes the elements of a set or map without their counters. The kernel lists them in any order,
/// so their hashes are added.
pub(crate) fn elements_hash(family: TableFamily, table: &str, set: &str) -> io::Result<u64> {
    let answers = list_elements(family, table, set)?;
    Ok(each_element(&answers)
        .map(element_hash)
        .fold(0, u64::wrapping_add))
}

fn element_hash(element: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for lasting in attributes(element).filter(|(kind, _)| NFTA_SET_ELEM_LASTING.contains(kind)) {
        lasting.hash(&mut hasher);
    }
    hasher.finish()
}

/// Returns the keys of a set, or none if the set does not exist.
pub(crate) fn keys(family: TableFamily, table: &str, set: &str) -> io::Result<Vec<Vec<u8>>> {
    keys_by(&open()?, family, table, set)
}

/// Like [`keys`], in the namespace of a socket.
pub(crate) fn keys_by(
    socket: &RawSocket,
    family: TableFamily,
    table: &str,
    set: &str,
) -> io::Result<Vec<Vec<u8>>> {
    let answers = dump_elements(socket, family, table, set, usize::MAX)?.unwrap_or_default();
    Ok(each_element(&answers)
        .filter_map(key_of)
        .map(<[u8]>::to_vec)
        .collect())
}

fn key_of(element: &[u8]) -> Option<&[u8]> {
    attribute(attribute(element, NFTA_SET_ELEM_KEY)?, NFTA_DATA_VALUE)
}

pub(crate) fn list_elements(
    family: TableFamily,
    table: &str,
    set: &str,
) -> io::Result<Vec<Message>> {
    Ok(list_elements_up_to(family, table, set, usize::MAX)?.unwrap_or_default())
}

/// Returns `None` as soon as the set turns out to have more than `max` elements.
pub(crate) fn list_elements_up_to(
    family: TableFamily,
    table: &str,
    set: &str,
    max: usize,
) -> io::Result<Option<Vec<Message>>> {
    dump_elements(&open()?, family, table, set, max)
}

fn dump_elements(
    socket: &RawSocket,
    family: TableFamily,
    table: &str,
    set: &str,
    max: usize,
) -> io::Result<Option<Vec<Message>>> {
    let mut body = vec![family.number(), 0, 0, 0];
    push(&mut body, NFTA_SET_ELEM_LIST_TABLE, &terminated(table));
    push(&mut body, NFTA_SET_ELEM_LIST_SET, &terminated(set));

    let mut answers = Vec::new();
    let mut count = 0;
    let result = socket.each_until(kind(NFT_MSG_GETSETELEM), DUMP, &body, |answer| {
        let message = [answer.into_message()];
        count += each_element(&message).count();
        answers.extend(message);
        if count > max {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    });
    match result {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok((count <= max).then_some(answers)),
    }
}

/// Returns the sets of a table whose elements expire, or are added by packets.
pub(crate) fn changing_sets(family: TableFamily, table: &str) -> io::Result<BTreeSet<String>> {
    let mut body = vec![family.number(), 0, 0, 0];
    push(&mut body, NFTA_SET_TABLE, &terminated(table));
    let answers = match open()?.request(kind(NFT_MSG_GETSET), DUMP, &body) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        other => other?,
    };

    let changing = answers.iter().filter_map(|message| {
        let set = message.body.get(HEADER..)?;
        let flags = be32(attribute(set, NFTA_SET_FLAGS)?)?;
        let name = attribute(set, NFTA_SET_NAME)?;
        (flags & (NFT_SET_TIMEOUT | NFT_SET_EVAL) != 0).then(|| text(name))
    });
    Ok(changing.collect())
}

pub(crate) fn each_element(answers: &[Message]) -> impl Iterator<Item = &[u8]> {
    let lists = answers
        .iter()
        .filter_map(|message| attribute(message.body.get(HEADER..)?, NFTA_SET_ELEM_LIST_ELEMENTS));
    lists.flat_map(attributes).map(|(_, element)| element)
}

fn read_element(element: &[u8]) -> Option<(Vec<u8>, Counted)> {
    let key = key_of(element)?;
    let counter = attribute(attribute(element, NFTA_SET_ELEM_EXPR)?, NFTA_EXPR_DATA)?;
    let counted = Counted {
        packets: be64(attribute(counter, NFTA_COUNTER_PACKETS)?)?,
        bytes: be64(attribute(counter, NFTA_COUNTER_BYTES)?)?,
    };
    Some((key.to_vec(), counted))
}

/// Returns the handle of the rule with these attributes.
pub(crate) fn handle_of(rule: &[u8]) -> Option<u64> {
    be64(attribute(rule, NFTA_RULE_HANDLE)?)
}

/// Returns the comment of the rule with these attributes.
pub(crate) fn comment_of(rule: &[u8]) -> Option<String> {
    attribute(rule, NFTA_RULE_USERDATA).and_then(comment)
}

/// Finds the comment in userdata, a sequence of (type, length, value).
fn comment(mut data: &[u8]) -> Option<String> {
    loop {
        let kind = *data.first()?;
        let length = usize::from(*data.get(1)?);
        let value = data.get(2..2 + length)?;
        if kind == COMMENT {
            return Some(text(value));
        }
        data = &data[2 + length..];
    }
}
