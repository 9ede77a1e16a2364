//! The default scheduler: a hash of the client's address and port picks a slot of a Maglev table.

use weft_model::Proto;
use weft_model::service_map::{HeaderField, PacketHash};

use super::{Pick, Pool, Schedule, maglev};

/// "weft" in ASCII. All hosts and versions must use the same seed.
const SEED: u32 = 0x7765_6674;

pub const CONNECTION_HASH: PacketHash = PacketHash {
    fields: &[HeaderField::SourceAddress, HeaderField::SourcePort],
    seed: SEED,
};
pub(super) const CLIENT_HASH: PacketHash = PacketHash {
    fields: &[HeaderField::SourceAddress],
    seed: SEED,
};

pub(super) fn schedule(pool: Pool<'_>) -> Schedule {
    let service = u64::from(pool.at.vip.to_bits()) << 32;
    let port = u64::from(pool.at.proto == Proto::Udp) << 16 | u64::from(pool.at.port);
    let (hash, identity) = match pool.has_affinity {
        // A client gets the same backend at each port.
        true => (CLIENT_HASH, service),
        false => (CONNECTION_HASH, service | port),
    };
    Schedule {
        pick: Pick::Hash(hash),
        slots: maglev::table(pool.shares, identity).into(),
    }
}
