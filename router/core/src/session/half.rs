//! One side of a handshake whose encrypted payload the caller chooses. Only [`crate::fuzz`] may use
//! it.

use super::cookie::{MACS, MacKeys, index_at};
use super::handshake::{InitPayload, ResponsePayload, session_prologue};
use super::hybrid::{Accepted, Offer, Share};
use super::noise::{Noise, Terms};
use super::transport::Transport;
use super::{extra, join};
use crate::crypto::{Cipher, Random};
use crate::identity::Identity;
use crate::token::{Token, secret_of};
use weft_model::wire;
use weft_model::wire::DatagramType;
use weft_model::{ClusterId, NodeId, Secret};

/// Parties of a handshake, which determine its keys.
pub enum Parties<'a> {
    /// Two members of this cluster, with its secret.
    Members(ClusterId, &'a Secret<32>),
    /// A joining node with this token, and a member of its cluster.
    Joiner(&'a Token),
    /// The same with any bytes in place of the signed token. The cluster's secret makes its MAC
    /// valid.
    Forged {
        cluster: ClusterId,
        secret: &'a Secret<32>,
        signed: &'a [u8],
    },
}

/// One side of a handshake.
pub struct HandshakeSide {
    noise: Noise,
    macs: MacKeys,
    types: [DatagramType; 2],
    /// Session index of the other side.
    remote_index: u32,
    /// Secret of the ML-KEM exchange, if there is one.
    shared: Option<Secret<32>>,
}

/// The initiator of the ML-KEM exchange beside a handshake between members.
pub struct KeyOffer(Offer);

/// A completed handshake.
pub struct Completed {
    /// Decrypted payload of the other side.
    pub payload: Vec<u8>,
    pub transport: Transport,
    /// Hash of both messages.
    pub hash: Vec<u8>,
}

struct Parameters<'a> {
    prologue: Vec<u8>,
    psk: Option<Secret<32>>,
    macs: MacKeys,
    /// Unencrypted part of an initiation.
    clear: Option<&'a [u8]>,
    types: [DatagramType; 2],
}

impl<'a> Parameters<'a> {
    fn of_join(cluster: &ClusterId, secret: Secret<32>, signed: &'a [u8]) -> Self {
        Self {
            prologue: join::prologue(cluster),
            macs: MacKeys::new(&secret),
            psk: Some(secret),
            clear: Some(signed),
            types: [DatagramType::JoinInit, DatagramType::JoinResponse],
        }
    }
}

impl<'a> Parties<'a> {
    fn parameters(&self) -> Parameters<'a> {
        match self {
            Parties::Members(cluster, secret) => Parameters {
                prologue: session_prologue(cluster),
                psk: None,
                macs: MacKeys::new(secret),
                clear: None,
                types: [DatagramType::Init, DatagramType::Response],
            },
            Parties::Joiner(token) => Parameters::of_join(
                &token.body().cluster,
                token.secret().clone(),
                token.signed(),
            ),
            Parties::Forged {
                cluster,
                secret,
                signed,
            } => Parameters::of_join(cluster, secret_of(secret, signed), signed),
        }
    }
}

impl KeyOffer {
    pub fn new(random: &mut Random) -> Self {
        Self(Offer::new(random).expect("a public key is longer than a share"))
    }

    /// Returns the payload of an initiation with the announcement of this key in place of another
    /// one.
    pub fn announce(&self, init: &[u8]) -> Option<Vec<u8>> {
        let mut payload: InitPayload = wire::decode(&without_key(init)?).ok()?;
        payload.extra.extend(&self.0.field);
        Some(wire::encode(&payload))
    }

    /// The datagram after the initiation.
    pub fn key_share(&self, between: &Parties<'_>) -> Vec<u8> {
        self.0.share.to_datagram(&between.parameters().macs)
    }

    /// Returns the secret in the datagram after the response.
    pub fn open(&self, key_share: &[u8]) -> Option<Secret<32>> {
        Some(self.0.open(&parse(key_share)?))
    }
}

/// The responder of the exchange. Returns the payload of the response with its announcement, the
/// datagram after the response, and the secret.
pub fn accept_key(
    between: &Parties<'_>,
    init: &[u8],
    key_share: &[u8],
    response: &[u8],
    random: &mut Random,
) -> Option<(Vec<u8>, Vec<u8>, Secret<32>)> {
    let init: InitPayload = wire::decode(init).ok()?;
    let accepted = Accepted::new(&init.extra, &parse(key_share)?, random)?;

    let mut payload: ResponsePayload = wire::decode(response).ok()?;
    payload.extra = extra::without_share(&payload.extra);
    payload
        .extra
        .extend(extra::of_share(&accepted.share.id(), &[]));

    let datagram = accepted.share.to_datagram(&between.parameters().macs);
    Some((wire::encode(&payload), datagram, accepted.secret))
}

fn parse(key_share: &[u8]) -> Option<Share> {
    Share::parse(key_share.get(..key_share.len().checked_sub(MACS)?)?)
}

/// Returns the payload of an initiation without the announcement of a key share.
pub fn without_key(init: &[u8]) -> Option<Vec<u8>> {
    let mut payload: InitPayload = wire::decode(init).ok()?;
    payload.extra = extra::without_share(&payload.extra);
    Some(wire::encode(&payload))
}

impl HandshakeSide {
    /// Creates an initiation to the owner of the key `to`. `None` if `payload` is too long.
    pub fn initiate(
        between: &Parties<'_>,
        identity: &Identity,
        to: &[u8; 32],
        index: u32,
        payload: &[u8],
        random: &mut Random,
    ) -> Option<(Self, Vec<u8>)> {
        let parameters = between.parameters();
        let terms = Terms {
            identity,
            prologue: &parameters.prologue,
            psk: parameters.psk.as_ref(),
        };
        let mut noise = Noise::initiator(&terms, to, random).ok()?;

        let mut datagram = parameters.types[0].head().to_vec();
        datagram.extend_from_slice(&index.to_le_bytes());
        if let Some(clear) = parameters.clear {
            datagram.extend_from_slice(&u16::try_from(clear.len()).ok()?.to_le_bytes());
            datagram.extend_from_slice(clear);
        }
        datagram.extend_from_slice(&noise.write(payload).ok()?);
        parameters.macs.finish(&mut datagram, None);

        let half = Self {
            noise,
            macs: parameters.macs,
            types: parameters.types,
            remote_index: 0,
            shared: None,
        };
        Some((half, datagram))
    }

    /// Decrypts an initiation, and returns its payload.
    pub fn accept(
        between: &Parties<'_>,
        identity: &Identity,
        datagram: &[u8],
        random: &mut Random,
    ) -> Option<(Self, Vec<u8>)> {
        let parameters = between.parameters();
        let checked = parameters.macs.check(datagram).ok()?;
        let clear = parameters.clear.map_or(0, |clear| 2 + clear.len());

        let terms = Terms {
            identity,
            prologue: &parameters.prologue,
            psk: parameters.psk.as_ref(),
        };
        let mut noise = Noise::responder(&terms, random).ok()?;
        let payload = noise.read(checked.body.get(8 + clear..)?).ok()?;

        let half = Self {
            noise,
            remote_index: index_at(datagram, 4)?,
            macs: parameters.macs,
            types: parameters.types,
            shared: None,
        };
        Some((half, payload))
    }

    /// Lets the session's keys depend on the secret of an ML-KEM exchange.
    pub fn with_secret(self, shared: Secret<32>) -> Self {
        let shared = Some(shared);
        Self { shared, ..self }
    }

    /// Creates the response, and the session that `peer` has once it accepts it.
    pub fn respond(
        mut self,
        peer: NodeId,
        index: u32,
        payload: &[u8],
        cipher: Cipher,
    ) -> Option<(Vec<u8>, Completed)> {
        let mut datagram = self.types[1].head().to_vec();
        datagram.extend_from_slice(&index.to_le_bytes());
        datagram.extend_from_slice(&self.remote_index.to_le_bytes());
        datagram.extend_from_slice(&self.noise.write(payload).ok()?);
        self.macs.finish(&mut datagram, None);

        let remote = self.remote_index;
        Some((
            datagram,
            self.complete(Vec::new(), peer, index, remote, cipher),
        ))
    }

    /// Decrypts the response to an own initiation.
    pub fn finish(mut self, peer: NodeId, datagram: &[u8], cipher: Cipher) -> Option<Completed> {
        let checked = self.macs.check(datagram).ok()?;
        let payload = self.noise.read(checked.body.get(12..)?).ok()?;
        let remote = index_at(datagram, 4)?;
        let index = index_at(datagram, 8)?;
        Some(self.complete(payload, peer, index, remote, cipher))
    }

    fn complete(
        self,
        payload: Vec<u8>,
        peer: NodeId,
        index: u32,
        remote: u32,
        cipher: Cipher,
    ) -> Completed {
        let hash = self.noise.hash();
        let keys = self.noise.into_keys(cipher, self.shared.as_ref());
        Completed {
            payload,
            transport: Transport::new(peer, index, remote, &keys),
            hash,
        }
    }
}
