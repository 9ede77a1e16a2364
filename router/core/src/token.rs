//! Join tokens, called invitations in messages to people: `weft token` prints them, and
//! `weft up --join` accepts them.
//!
//! ```text
//! weft1_ base64url( signed body | secret 32 | first 4 of SHA-256 over both ) . base64url( proof 16 )
//! signed body = version 1 | bincode(TokenBody) | Ed25519 signature of its issuer 64
//! secret      = HKDF(cluster secret, signed body)
//! ```
//!
//! The secret is derived from the body, so any member can verify a token that it has never seen,
//! and a forged body has no valid secret. The [`Proof`] shows that a node has the token itself, and
//! has not only watched a join. Tokens of 0.7.0 have none, and that release ignores it.
//!
//! A member's DNS name is an entry of its own after the member's entry. It has no addresses, and
//! its id and key contain the name's letters. Another such entry limits the rights of nodes that
//! join with the token. Released versions skip entries without addresses.

mod pasted;
mod proof;

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;

use data_encoding::BASE64URL_NOPAD;
use serde::{Deserialize, Serialize};

use crate::clocks::TOLERANCE;
use crate::crypto::{hkdf_sha256, verify};
use crate::identity::Identity;
use crate::rights::Rights;
use weft_model::control::Via;
use weft_model::digest::sha256;
use weft_model::public::is_public;
use weft_model::underlay;
use weft_model::underlay::{HostName, UnderlayAddr};
use weft_model::wire;
use weft_model::{ClusterId, NodeId, Secret};

pub use proof::Proof;

/// Limit of the members in a token.
pub const MAX_MEMBERS: usize = 5;
/// Limit of the addresses per member.
pub const MAX_ADDRESSES: usize = 4;
/// Length of the longest signed body in bytes. It is sent in the first datagram, beside the
/// handshake.
pub const MAX_SIGNED: usize = 880;
/// The same for a token with a proof, which that datagram carries with its type and length.
const MAX_SIGNED_WITH_PROOF: usize = MAX_SIGNED - proof::LEN - 2;

/// First letters of every token.
pub const PREFIX: &str = "weft1_";
/// Id of the entry with the rights. No node has this id, and it can't be read as a DNS name.
const RIGHTS_ENTRY: NodeId = NodeId([0xff; 32]);
/// Bit beside the rights that marks the joining nodes as ephemeral.
const EPHEMERAL: u16 = 0x8000;
const VERSION: u8 = 1;
const SIGNATURE: usize = 64;
const SECRET: usize = 32;
const CHECKSUM: usize = 4;
/// Limit of the letters of a token's text. The longest body has some 1,300.
const MAX_TEXT: usize = 2048;
const SIGN_TAG: &[u8] = b"weft invitation 1";

/// Why a text is no valid token, or a token can't be created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text contains no token.
    #[error(
        "this is not an invitation: an invitation begins with \"{PREFIX}\"; create one with: weft \
         token"
    )]
    NotAToken,
    /// The token is from an incompatible version of weft.
    #[error(
        "this invitation has the unknown version {0}; use the same version of weft on all hosts"
    )]
    Version(String),
    /// The text contains several tokens, and only the user can choose.
    #[error("the text contains {0} different invitations; use only one of them")]
    Several(usize),
    /// Some letters are missing or wrong.
    #[error(
        "this invitation has missing or wrong letters; copy it again, from \"{PREFIX}\" to its \
         last letter (in quotes if it has several lines)"
    )]
    Garbled,
    /// The body is too long for the first datagram.
    #[error("the invitation has too many members and addresses")]
    TooBig,
}

/// A member that a joining node may contact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenMember {
    pub id: NodeId,
    /// Its X25519 key. Only its owner can read the joining node's message.
    pub noise_key: [u8; 32],
    /// Best first.
    pub addresses: Vec<SocketAddr>,
    /// Port of its TCP listener at those addresses, for networks that block UDP.
    #[serde(with = "port_bytes")]
    pub tcp_port: Option<NonZeroU16>,
}

/// Encodes a port as two bytes in network order, with zero for none. Beside the handshake there is
/// no room for more.
mod port_bytes {
    use std::num::NonZeroU16;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(
        port: &Option<NonZeroU16>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        port.map_or(0, NonZeroU16::get).to_be_bytes().serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<NonZeroU16>, D::Error> {
        <[u8; 2]>::deserialize(from).map(|bytes| NonZeroU16::new(u16::from_be_bytes(bytes)))
    }
}

impl TokenMember {
    /// The entry for a DNS name of the member before it; `None` if the name is too long.
    pub(crate) fn named(name: &HostName) -> Option<Self> {
        let mut letters = [0; 64];
        let text = name.as_str().as_bytes();
        letters.get_mut(..text.len())?.copy_from_slice(text);

        let (id, noise_key) = letters.split_at(32);
        Some(Self {
            id: NodeId(id.try_into().ok()?),
            noise_key: noise_key.try_into().ok()?,
            addresses: Vec::new(),
            tcp_port: None,
        })
    }

    /// The entry that limits the rights of nodes that join with the token.
    pub(crate) fn limiting(rights: Rights, is_ephemeral: bool) -> Self {
        let ephemeral = if is_ephemeral { EPHEMERAL } else { 0 };
        Self {
            id: RIGHTS_ENTRY,
            noise_key: [0; 32],
            addresses: Vec::new(),
            tcp_port: NonZeroU16::new(rights.0 | ephemeral),
        }
    }

    /// The DNS name, if this is such an entry. Real entries have keys, whose bytes are no letters.
    fn name(&self) -> Option<HostName> {
        let letters = [self.id.0, self.noise_key].concat();
        let text = std::str::from_utf8(&letters).ok()?;
        let name = text.trim_end_matches('\0').parse().ok()?;
        self.addresses.is_empty().then_some(name)
    }

    fn is_member(&self) -> bool {
        self.id != RIGHTS_ENTRY && self.name().is_none()
    }

    /// Addresses for UDP.
    pub(crate) fn udp(&self) -> Vec<UnderlayAddr> {
        self.addresses.iter().copied().map(Into::into).collect()
    }

    /// Addresses for TCP.
    pub(crate) fn tcp(&self) -> Vec<UnderlayAddr> {
        underlay::listening(&self.addresses, self.tcp_port)
    }
}

/// Content of a token. None of it is secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenBody {
    pub cluster: ClusterId,
    /// [`Proof::token_id`], by which the issuer counts uses.
    pub id: [u8; 16],
    pub issuer: NodeId,
    /// Seconds since 1970.
    pub issued_at: u64,
    /// Seconds since 1970, by the clock of the member that the node contacts.
    pub expires_at: u64,
    /// Number of nodes that may join with the token; 0 means any number.
    pub uses: u32,
    /// Members to contact.
    pub members: Vec<TokenMember>,
}

impl TokenBody {
    /// Whether a node that presents this proof, or none, has the whole token.
    pub(crate) fn is_proven_by(&self, proof: Option<&Proof>) -> bool {
        !proof::is_required(&self.id) || proof.is_some_and(|proof| proof.token_id() == self.id)
    }

    /// Removes the last address of the last member that has several.
    fn drop_address(&mut self) -> Option<SocketAddr> {
        let mut members = self.members.iter_mut();
        let member = members.rfind(|member| member.addresses.len() > 1)?;
        member.addresses.pop()
    }

    /// The entries that stand for members, and not for names or rights.
    pub fn contacts(&self) -> impl Iterator<Item = &TokenMember> {
        self.members.iter().filter(|entry| entry.is_member())
    }

    /// Says which addresses it lacks, if a host in another network may reach none.
    pub fn lack_of_addresses(&self) -> Option<String> {
        let all = self.members.iter().flat_map(|entry| &entry.addresses);
        let all: BTreeSet<IpAddr> = all.map(SocketAddr::ip).collect();
        let (public, private): (Vec<IpAddr>, _) = all.iter().partition(|ip| is_public(**ip));
        if private.is_empty() || public.iter().any(IpAddr::is_ipv4) || !self.names().is_empty() {
            return None;
        }

        let listed: Vec<String> = private.iter().map(IpAddr::to_string).collect();
        let (besides, host) = match public.is_empty() {
            true => ("", "a host in another network"),
            false => (" besides IPv6", "a host without IPv6 in another network"),
        };
        Some(format!(
            "this invitation has only private addresses ({}){besides}; {host} needs this host's \
             public address too: weft up --join TOKEN --via ADDRESS",
            listed.join(", ")
        ))
    }

    /// The UDP port of the first member. A NAT may have another one for its public addresses.
    pub fn port(&self) -> Option<u16> {
        let addresses = self.contacts().next()?.addresses.iter();
        let own = addresses.min_by_key(|addr| is_public(addr.ip()));
        own.map(SocketAddr::port)
    }

    /// DNS names of its members.
    pub fn names(&self) -> Vec<(NodeId, HostName)> {
        let mut names = Vec::new();
        let mut member = None;
        for entry in &self.members {
            match (entry.name(), member) {
                (Some(name), Some(member)) => names.push((member, name)),
                (Some(_), None) => {}
                (None, _) => member = Some(entry.id),
            }
        }
        names
    }

    /// Rights that nodes get at most if they join with the token.
    pub(crate) fn rights(&self) -> Rights {
        let limit = self.limit();
        limit.map_or(Rights::ALL, |bits| Rights(bits & !EPHEMERAL))
    }

    /// Whether nodes that join with the token may change services and publish ports.
    pub fn may_publish(&self) -> bool {
        self.rights().has(Rights::PUBLISH)
    }

    /// Whether nodes that join with the token may invite others.
    pub fn may_invite(&self) -> bool {
        self.rights().has(Rights::INVITE)
    }

    /// Whether nodes that join with the token are removed when they stop or vanish.
    pub fn is_ephemeral(&self) -> bool {
        self.limit().is_some_and(|bits| bits & EPHEMERAL != 0)
    }

    fn limit(&self) -> Option<u16> {
        let limit = self.members.iter().find(|entry| entry.id == RIGHTS_ENTRY)?;
        Some(limit.tcp_port.map_or(0, NonZeroU16::get))
    }

    /// Whether any number of nodes may join with the token.
    pub fn is_reusable(&self) -> bool {
        self.uses == 0
    }

    /// Whether the token has expired. A token from a clock that was far ahead counts as expired, or
    /// it would stay valid until the correct time has caught up.
    pub(crate) fn is_expired(&self, time: u64) -> bool {
        let lifetime = self.expires_at.saturating_sub(self.issued_at);
        let latest = time.saturating_add(lifetime.max(TOLERANCE.as_secs()));
        time >= self.expires_at || self.issued_at > latest
    }
}

#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    body: TokenBody,
    signed: Vec<u8>,
    secret: Secret<32>,
    proof: Option<Proof>,
}

impl Token {
    /// Signs `body`. Members and addresses beyond the limits are left out, the last first.
    pub fn issue(
        issuer: &Identity,
        cluster_secret: &Secret<32>,
        mut body: TokenBody,
    ) -> Result<Self, TokenError> {
        body.issuer = issuer.id();
        body.members.truncate(MAX_MEMBERS);
        for member in &mut body.members {
            member.addresses.truncate(MAX_ADDRESSES);
        }

        let max = match proof::is_required(&body.id) {
            true => MAX_SIGNED_WITH_PROOF,
            false => MAX_SIGNED,
        };
        let unsigned = |body: &TokenBody| [vec![VERSION], wire::encode(body)].concat();
        while unsigned(&body).len() + SIGNATURE > max {
            body.drop_address().ok_or(TokenError::TooBig)?;
        }

        let mut signed = unsigned(&body);
        let signature = issuer.sign(&to_sign(&signed));
        signed.extend_from_slice(&signature);

        let secret = secret_of(cluster_secret, &signed);
        Ok(Self {
            body,
            signed,
            secret,
            proof: None,
        })
    }

    /// Adds the proof from which the token's id was derived.
    #[must_use]
    pub fn with_proof(self, proof: Proof) -> Self {
        Self {
            proof: Some(proof),
            ..self
        }
    }

    /// Finds and reads the token in a text, whatever is around it or between its letters.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        pasted::find(text)
    }

    /// Decodes the letters between the prefix and the proof.
    fn decode(encoded: &str) -> Result<Self, TokenError> {
        let bytes = BASE64URL_NOPAD
            .decode(encoded.as_bytes())
            .map_err(|_| TokenError::Garbled)?;
        let (rest, checksum) = split_end(&bytes, CHECKSUM)?;
        if sha256(rest)[..CHECKSUM] != *checksum {
            return Err(TokenError::Garbled);
        }

        let (signed, secret) = split_end(rest, SECRET)?;
        let body = read_body(signed).ok_or(TokenError::Garbled)?;
        let secret: [u8; 32] = secret.try_into().map_err(|_| TokenError::Garbled)?;
        Ok(Self {
            body,
            signed: signed.to_vec(),
            secret: Secret::new(secret),
            proof: None,
        })
    }

    /// Adds addresses of its members to [`Self::body`], after their own. They are not signed, and
    /// missing in [`Self::text`].
    #[must_use]
    pub fn via(mut self, via: &[Via]) -> Self {
        let members = self.body.members.iter_mut();
        for member in members.filter(|entry| entry.is_member()) {
            let mut added = Via::addresses_of(&member.id, via);
            added.retain(|addr| !member.addresses.contains(addr));
            member.addresses.extend(added);
        }
        self
    }

    /// The token's text. It is a secret: anybody who has it can join.
    pub fn text(&self) -> String {
        let mut bytes = self.signed.clone();
        bytes.extend_from_slice(self.secret.expose());
        let checksum = sha256(&bytes);
        bytes.extend_from_slice(&checksum[..CHECKSUM]);
        let text = format!("{PREFIX}{}", BASE64URL_NOPAD.encode(&bytes));
        match &self.proof {
            Some(proof) => format!("{text}.{}", proof.text()),
            None => text,
        }
    }

    pub fn body(&self) -> &TokenBody {
        &self.body
    }

    pub fn proof(&self) -> Option<&Proof> {
        self.proof.as_ref()
    }

    pub(crate) fn signed(&self) -> &[u8] {
        &self.signed
    }

    pub(crate) fn secret(&self) -> &Secret<32> {
        &self.secret
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token")
            .field("body", &self.body)
            .field("secret", &self.secret)
            .finish_non_exhaustive()
    }
}

/// Derives the secret of a token from the cluster's secret and the signed body.
pub(crate) fn secret_of(cluster_secret: &Secret<32>, signed: &[u8]) -> Secret<32> {
    hkdf_sha256(cluster_secret.expose(), SIGN_TAG, &[signed])
}

/// Decodes a signed body, and checks its signature.
pub(crate) fn read_body(signed: &[u8]) -> Option<TokenBody> {
    if signed.len() > MAX_SIGNED || signed.first() != Some(&VERSION) {
        return None;
    }

    let (unsigned, signature) = split_end(signed, SIGNATURE).ok()?;
    let body: TokenBody = wire::decode(unsigned.get(1..)?).ok()?;
    let is_small = body.members.len() <= MAX_MEMBERS
        && body
            .members
            .iter()
            .all(|member| member.addresses.len() <= MAX_ADDRESSES);
    (is_small && verify(&body.issuer, &to_sign(unsigned), signature)).then_some(body)
}

fn to_sign(unsigned: &[u8]) -> Vec<u8> {
    [SIGN_TAG, unsigned].concat()
}

fn split_end(bytes: &[u8], len: usize) -> Result<(&[u8], &[u8]), TokenError> {
    let at = bytes.len().checked_sub(len).ok_or(TokenError::Garbled)?;
    Ok(bytes.split_at(at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::Random;

    fn body(members: usize, addresses: usize) -> TokenBody {
        let member = TokenMember {
            id: NodeId([2; 32]),
            noise_key: [3; 32],
            addresses: vec!["[2001:db8::1]:6783".parse().unwrap(); addresses],
            tcp_port: NonZeroU16::new(65_535),
        };
        TokenBody {
            cluster: ClusterId([1; 16]),
            id: [9; 16],
            issuer: NodeId([0; 32]),
            issued_at: 1_800_000_000,
            expires_at: 1_800_003_600,
            uses: 1,
            members: vec![member; members],
        }
    }

    #[test]
    fn a_token_expires_in_time_even_if_the_clock_was_ahead() {
        let (body, year) = (body(1, 1), 365 * 86_400);
        let expired = |seconds: i64| body.is_expired(body.issued_at.saturating_add_signed(seconds));
        assert!(!expired(0) && !expired(3599) && expired(3600));
        assert!(!expired(-600), "a clock may be minutes off");
        assert!(expired(-year));
    }

    pub(super) fn token(members: usize, addresses: usize) -> (Token, Secret<32>) {
        let issuer = Identity::generate(&mut Random::from_seed([1; 32]));
        let secret = Secret::new([5; 32]);
        let proof = Proof::from_bytes(&[9; 16]).unwrap();
        let body = TokenBody {
            id: proof.token_id(),
            ..body(members, addresses)
        };
        let token = Token::issue(&issuer, &secret, body).unwrap();
        (token.with_proof(proof), secret)
    }

    #[test]
    fn a_token_with_a_proof_has_its_golden_text() {
        let (_, rest) = crate::vectors::UNRELEASED.split_once("\ntoken\n").unwrap();
        let golden = rest.lines().next().unwrap().trim();
        let (token, _) = token(1, 1);
        assert_eq!(token.text(), golden);
        assert_eq!(Token::parse(golden), Ok(token));
    }

    #[test]
    fn a_token_is_incomplete_without_its_own_proof() {
        let text = token(1, 1).0.text();
        let (start, _) = text.split_once('.').unwrap();
        let other = Proof::from_bytes(&[8; 16]).unwrap().text();
        for text in [start, &text[..text.len() - 1], &format!("{start}.{other}")] {
            assert_eq!(Token::parse(text), Err(TokenError::Garbled), "{text}");
        }
    }

    #[test]
    fn a_token_survives_line_breaks() {
        let (token, secret) = token(2, 2);
        let text = token.text();
        let broken = format!(" {}\r\n  {}\n", &text[..40], &text[40..]);
        for text in [text, broken] {
            let again = Token::parse(&text).unwrap();
            assert_eq!(again, token);
            assert!(secret_of(&secret, again.signed()) == *again.secret());
        }
    }

    #[test]
    fn the_largest_token_fits_and_larger_ones_are_shortened() {
        let (token, _) = token(7, 9);
        assert!(token.signed().len() <= MAX_SIGNED_WITH_PROOF);
        assert_eq!(token.body().members.len(), MAX_MEMBERS);
        assert_eq!(token.body().members[0].addresses.len(), MAX_ADDRESSES);
        assert_eq!(Token::parse(&token.text()).unwrap(), token);
    }

    #[test]
    fn a_token_contains_the_names_of_members() {
        let mut expected = body(2, 2);
        expected.members[1].id = NodeId([0xee; 32]);
        let names = ["home.example.org:6783", "h2.example:1"].map(|name| name.parse().unwrap());
        let entry = |name| TokenMember::named(name).unwrap();
        expected.members.insert(1, entry(&names[0]));
        expected.members.push(entry(&names[1]));
        let issuer = Identity::generate(&mut Random::from_seed([1; 32]));
        let token = Token::issue(&issuer, &Secret::new([5; 32]), expected.clone()).unwrap();
        let read = Token::parse(&token.text()).unwrap();
        let [first, second] = names;
        let wanted = [
            (expected.members[0].id, first),
            (expected.members[2].id, second),
        ];
        assert_eq!(read.body().names(), wanted);
        assert_eq!(body(2, 2).names(), []);
        let long = format!("{}.example:1", "x".repeat(60)).parse().unwrap();
        assert_eq!(TokenMember::named(&long), None);
    }

    #[test]
    fn token_without_a_public_ipv4_address_says_so() {
        let lack = |addresses: &[&str]| {
            let mut body = body(1, 0);
            body.members[0].addresses = addresses.iter().map(|at| at.parse().unwrap()).collect();
            body.lack_of_addresses().unwrap_or_default()
        };
        let (private, ipv6) = ("172.20.0.5:1", "[2001:db8::5]:1");
        assert!(lack(&[private]).contains("only private addresses (172.20.0.5);"));
        assert!(lack(&[private, ipv6]).contains("(172.20.0.5) besides IPv6;"));
        assert_eq!([lack(&[private, "192.0.2.5:1"]), lack(&[ipv6])], ["", ""]);
    }

    #[test]
    fn added_addresses_go_to_members_and_change_no_text() {
        let mut body = body(2, 1);
        body.members[1].id = NodeId([0xee; 32]);
        body.members
            .push(TokenMember::named(&"h2.example:1".parse().unwrap()).unwrap());
        body.members.push(TokenMember::limiting(Rights::ALL, true));
        let issuer = Identity::generate(&mut Random::from_seed([1; 32]));
        let token = Token::issue(&issuer, &Secret::new([5; 32]), body).unwrap();

        let via = |member, port| Via {
            member,
            at: ([192, 0, 2, 1], port).into(),
        };
        let second = token.body().members[1].id.short();
        let extended = token
            .clone()
            .via(&[via(None, 1), via(None, 1), via(Some(second), 2)]);
        let counts = extended.body().members.iter().map(|m| m.addresses.len());
        assert_eq!(Vec::from_iter(counts), [2, 3, 0, 0]);
        assert_eq!(extended.text(), token.text());
    }

    #[test]
    fn each_invalid_text_has_its_own_error() {
        let text = token(1, 1).0.text();
        assert_eq!(Token::parse("hello"), Err(TokenError::NotAToken));
        assert_eq!(Token::parse(""), Err(TokenError::NotAToken));
        assert_eq!(
            Token::parse(&text.replacen("weft1_", "weft2_", 1)),
            Err(TokenError::Version("2".into()))
        );
        assert_eq!(Token::parse(&text.repeat(20)), Ok(token(1, 1).0));
        assert_eq!(Token::parse(&text[..60]), Err(TokenError::Garbled));
        assert_eq!(Token::parse("weft1_"), Err(TokenError::Garbled));
        assert_eq!(Token::parse("weft1_§"), Err(TokenError::Garbled));
    }

    #[test]
    fn every_changed_letter_is_noticed() {
        let text = token(1, 1).0.text();
        for at in PREFIX.len()..text.len() {
            let mut changed = text.clone().into_bytes();
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            let changed = String::from_utf8(changed).unwrap();
            assert_eq!(Token::parse(&changed), Err(TokenError::Garbled), "{at}");
        }
    }

    #[test]
    fn an_unsigned_expectedis_no_token() {
        let (token, _) = token(1, 1);
        let mut signed = token.signed().to_vec();
        assert!(read_body(&signed).is_some());
        let at = signed.len() - 70;
        signed[at] ^= 1;
        assert!(read_body(&signed).is_none());
    }

    #[test]
    fn the_secret_is_not_printed() {
        let (token, _) = token(1, 1);
        let shown = format!("{token:?}");
        assert!(shown.contains("***"));
        assert!(!shown.contains(&format!("{:?}", token.secret().expose())));
        assert!(!shown.contains(&format!("{:?}", token.proof().unwrap().expose())));
    }
}
