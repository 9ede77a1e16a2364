//! The state that makes a node a member: cluster id, secret, address range and roster. It is kept
//! on disk, and sent to joining nodes.

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::crypto::Random;
use crate::identity::Identity;
use crate::mutation;
use crate::mutation::Mutation;
use crate::node::io::NodeConfig;
use crate::roster::{Roster, RosterError};
use crate::secrets::Secrets;
use crate::store::{Batch, Later, Stored, Table};
use weft_model::underlay::UnderlayAddr;
use weft_model::{ClusterId, Generation, NodeId, Secret, WallMicros, wire};

const GENERATION: &[u8] = b"generation";
const CLUSTER: &[u8] = b"cluster";
/// Further secrets, while the members replace the one in the cluster's row.
const SECRETS: &[u8] = b"secrets";

/// Version of [`Row`].
const VERSION: u8 = 1;

/// Why the stored cluster can't be loaded.
#[derive(Debug, thiserror::Error)]
pub enum MetaError {
    /// No cluster is stored.
    #[error("the state directory has no cluster")]
    Missing,
    /// The row can't be decoded, or is missing although a roster is stored.
    #[error("the cluster's state is damaged, or was written by a later weft")]
    Damaged,
    #[error(transparent)]
    Later(#[from] Later),
    /// The roster is inconsistent.
    #[error(transparent)]
    Roster(#[from] RosterError),
}

/// Row of the cluster on disk.
#[derive(Serialize, Deserialize)]
pub(crate) struct Row {
    version: u8,
    cluster: ClusterId,
    secret: [u8; 32],
    range: Ipv4Net,
    seeds: Vec<(NodeId, Vec<UnderlayAddr>)>,
}

/// Sent by a member to a node that it admitted, inside their session.
#[derive(Serialize, Deserialize)]
pub(crate) struct Welcome {
    pub(in crate::node) cluster: ClusterId,
    pub(in crate::node) secret: [u8; 32],
    pub(in crate::node) range: Ipv4Net,
    /// The founding record comes first.
    pub(in crate::node) roster: Vec<Vec<u8>>,
    /// Addresses of members.
    pub(in crate::node) seeds: Vec<(NodeId, Vec<UnderlayAddr>)>,
}

/// A member's knowledge of its cluster apart from the catalog.
pub(crate) struct Meta {
    pub(in crate::node) cluster: ClusterId,
    pub(in crate::node) secrets: Secrets,
    pub(in crate::node) range: Ipv4Net,
    pub(in crate::node) roster: Roster,
    /// Roster records that are not on disk yet.
    unwritten: Batch,
    /// Addresses of members, for members without a record, or with a wrong one.
    seeds: Vec<(NodeId, Vec<UnderlayAddr>)>,
}

impl Meta {
    /// Creates a cluster with one member.
    pub(in crate::node) fn found(
        identity: &Identity,
        config: &NodeConfig,
        range: Ipv4Net,
        random: &mut Random,
    ) -> Self {
        let (roster, unwritten) = Roster::found(identity, config.name.clone(), random);
        let secrets = random.secret().into();
        Self {
            cluster: roster.cluster(),
            secrets,
            range,
            roster,
            unwritten,
            seeds: Vec::new(),
        }
    }

    /// Reads a member's welcome. It must contain the admission of `me`.
    pub(crate) fn welcomed(welcome: Welcome, me: &NodeId) -> Result<Self, MetaError> {
        let (roster, unwritten) =
            Roster::join(welcome.cluster, welcome.roster.iter().map(Vec::as_slice))?;
        if !roster.is_member(me) {
            return Err(MetaError::Missing);
        }

        Ok(Self {
            cluster: welcome.cluster,
            secrets: Secret::new(welcome.secret).into(),
            range: welcome.range,
            roster,
            unwritten,
            seeds: welcome.seeds,
        })
    }

    /// Loads the state from disk.
    pub(in crate::node) fn restore(stored: &Stored) -> Result<Self, MetaError> {
        let row = row_of(stored)?.ok_or(MetaError::Missing)?;
        let roster = Roster::restore(row.cluster, stored)?;

        let mut secrets = Secrets::from(Secret::new(row.secret));
        if let Some(bytes) = stored.get(Table::Cluster, &[SECRETS]) {
            let later: Vec<[u8; 32]> = wire::decode(bytes).map_err(|_| MetaError::Damaged)?;
            for secret in later {
                secrets.add(Secret::new(secret));
            }
        }

        Ok(Self {
            cluster: row.cluster,
            secrets,
            range: row.range,
            roster,
            unwritten: Batch::new(),
            seeds: row.seeds,
        })
    }

    /// Addresses at which `peer` answered before.
    pub(in crate::node) fn remembered(&self, peer: &NodeId) -> &[UnderlayAddr] {
        let found = self.seeds.iter().find(|(id, _)| id == peer);
        found.map_or(&[], |(_, addresses)| addresses)
    }

    /// Peers with remembered addresses.
    pub(in crate::node) fn remembered_peers(&self) -> Vec<NodeId> {
        self.seeds.iter().map(|(id, _)| *id).collect()
    }

    /// Remembers addresses of `peer`, and forgets those of nodes that are no members any more.
    pub(in crate::node) fn remember(
        &mut self,
        peer: NodeId,
        addresses: Vec<UnderlayAddr>,
    ) -> Batch {
        let roster = &self.roster;
        self.seeds
            .retain(|(id, _)| *id != peer && roster.is_member(id));
        self.seeds.push((peer, addresses));
        self.row()
    }

    /// The complete state, to be written at once.
    pub(crate) fn batch(&self) -> Batch {
        let mut batch = self.unwritten.clone();
        batch.append(self.row());
        batch
    }

    /// Accepts other secrets.
    pub(in crate::node) fn set_secrets(&mut self, secrets: Secrets) -> Batch {
        self.secrets = secrets;
        let later = self.secrets.all().skip(1).map(|secret| *secret.expose());
        let later: Vec<[u8; 32]> = later.collect();

        let mut batch = self.row();
        let row = (!later.is_empty()).then(|| wire::encode(&later));
        batch.0.push((Table::Cluster.key(&[SECRETS]), row));
        batch
    }

    fn row(&self) -> Batch {
        let row = Row {
            version: VERSION,
            cluster: self.cluster,
            secret: *self.secrets.first().expose(),
            range: self.range,
            seeds: self.seeds.clone(),
        };
        let mut batch = Batch::new();
        batch.put(Table::Cluster.key(&[CLUSTER]), wire::encode(&row));
        batch
    }
}

/// Cluster that a stored state belongs to, if any. Unreadable state is an error, and never treated
/// as "no cluster".
pub fn cluster_of(stored: &Stored) -> Result<Option<ClusterId>, MetaError> {
    Ok(row_of(stored)?.map(|row| row.cluster))
}

/// Address range of the cluster that a stored state belongs to.
pub fn range_of(stored: &Stored) -> Result<Option<Ipv4Net>, MetaError> {
    Ok(row_of(stored)?.map(|row| row.range))
}

fn row_of(stored: &Stored) -> Result<Option<Row>, MetaError> {
    stored.check_format()?;
    let Some(row) = stored.get(Table::Cluster, &[CLUSTER]) else {
        // The row and the roster are written in one transaction.
        return match stored.rows(Table::Roster).next() {
            Some(_) => Err(MetaError::Damaged),
            None => Ok(None),
        };
    };

    let row: Row = wire::decode_long(row).map_err(|_| MetaError::Damaged)?;
    match row.version {
        VERSION => Ok(Some(row)),
        _ => Err(MetaError::Damaged),
    }
}

/// Returns `max(stored + 1, unix seconds)`: it grows even if the clock went back, and doesn't start
/// at 1 on a new disk. `None` if no larger number exists, which only a damaged row can cause.
pub(in crate::node) fn next_generation(stored: &Stored, wall: WallMicros) -> Option<Generation> {
    let last = stored
        .get(Table::Cluster, &[GENERATION])
        .and_then(|bytes| Some(u64::from_be_bytes(bytes.try_into().ok()?)));
    if mutation::is_on(Mutation::ReuseGeneration) {
        return Some(Generation(last.unwrap_or(wall.0 / 1_000_000)));
    }

    let next = last.unwrap_or(0).checked_add(1)?;
    Some(Generation(next.max(wall.0 / 1_000_000)))
}

/// The batch that every start writes first.
pub(in crate::node) fn generation_batch(generation: Generation) -> Batch {
    let row = generation.0.to_be_bytes().to_vec();
    let row = (Table::Cluster.key(&[GENERATION]), Some(row));
    Batch(vec![row])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::roster::Rights;
    use crate::session::join::MAX_WELCOME;
    use weft_model::Label;

    fn identity(number: u16) -> Identity {
        let mut seed = [7; 64];
        seed[..2].copy_from_slice(&number.to_be_bytes());
        Identity::from_bytes(&Secret::new(seed))
    }

    fn name(number: u16) -> Label {
        Label::parse(&format!("a-host-with-a-longer-name-{number}")).unwrap()
    }

    #[test]
    fn a_cluster_of_hundreds_admits_one_more_and_is_restored_from_disk() {
        let (founder, hosts) = (identity(0), 600);
        let mut random = Random::from_seed([1; 32]);
        let (mut roster, _) = Roster::found(&founder, name(0), &mut random);
        for number in 1..=hosts {
            let host = identity(number);
            let noise = host.noise_public();
            let admitted = roster.admit(&founder, host.id(), noise, name(number), Rights::ALL);
            admitted.unwrap();
        }
        let address = UnderlayAddr::Udp("[2001:db8:1:2:3:4:5:6]:6783".parse().unwrap());
        let seeds = (0..=hosts).map(|number| (identity(number).id(), vec![address; 8]));
        let welcome = Welcome {
            cluster: roster.cluster(),
            secret: [9; 32],
            range: "10.32.0.0/12".parse().unwrap(),
            roster: roster.records().into_iter().map(<[u8]>::to_vec).collect(),
            seeds: seeds.collect(),
        };
        let bytes = wire::encode(&welcome);
        assert!(wire::MAX_DECODE < bytes.len() && bytes.len() < MAX_WELCOME);

        let welcome = wire::decode_long(&bytes).unwrap();
        let meta = Meta::welcomed(welcome, &identity(hosts).id()).unwrap();
        assert_eq!(meta.roster.members().count(), usize::from(hosts) + 1);

        let mut stored = Stored::default();
        stored.apply(&meta.batch());
        let restored = Meta::restore(&stored).unwrap();
        assert_eq!(restored.seeds.len(), usize::from(hosts) + 1);
        assert_eq!(cluster_of(&stored).unwrap(), Some(meta.cluster));
    }

    #[test]
    fn an_unreadable_cluster_is_an_error() {
        let mut random = Random::from_seed([1; 32]);
        let (roster, unwritten) = Roster::found(&identity(0), name(0), &mut random);
        let meta = Meta {
            cluster: roster.cluster(),
            secrets: Secret::new([9; 32]).into(),
            range: "10.32.0.0/12".parse().unwrap(),
            roster,
            unwritten,
            seeds: vec![(identity(1).id(), Vec::new())],
        };
        let mut whole = Stored::default();
        whole.apply(&meta.batch());
        assert_eq!(range_of(&whole).unwrap(), Some(meta.range));
        let key = Table::Cluster.key(&[CLUSTER]);
        let altered = |alter: &dyn Fn(&mut Stored, Vec<u8>)| {
            let mut stored = whole.clone();
            let row = stored.0[&key].clone();
            alter(&mut stored, row);
            let found = cluster_of(&stored);
            assert!(found.is_err(), "{found:?}");
            assert!(Meta::restore(&stored).is_err());
        };
        let put = |stored: &mut Stored, row: Vec<u8>| stored.0.insert(key.clone(), row);
        altered(&|stored, row| drop(put(stored, row[..row.len() - 1].to_vec())));
        altered(&|stored, _| drop(put(stored, Vec::new())));
        altered(&|stored, row| drop(put(stored, [&row[..], &[0]].concat())));
        altered(&|stored, row| drop(put(stored, [&[2], &row[1..]].concat())));
        altered(&|stored, _| drop(stored.0.remove(&key)));
        assert!(matches!(cluster_of(&Stored::default()), Ok(None)));
    }
}
