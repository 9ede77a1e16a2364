//! Finds out from the state directory of which cluster this host is a member. Lost or unreadable
//! data never counts as a host without a cluster: it would create a new one in place of the old
//! one.

use std::fs;
use std::io;
use std::path::Path;

use anyhow::{Result, bail};
use tracing::warn;
use weft_core::node;
use weft_core::node::MetaError;
use weft_core::store::Stored;
use weft_host::system::whole_file;
use weft_model::{ClusterId, NodeId};

/// Cluster of which this node is a member, in case the database is lost.
pub(super) const MEMBER: &str = "member";

/// Content of the file `member`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Saved {
    /// No file, or one of another node that a `weft reset` left.
    Nothing,
    Member(ClusterId),
    /// Unreadable. As the file is written only for members, this node is a member of some cluster.
    Unreadable,
}

/// Writes the membership: the cluster's id, then the node's.
pub(super) fn save(state_dir: &Path, me: &NodeId, cluster: &ClusterId) {
    let path = state_dir.join(MEMBER);
    let new = [&cluster.0[..], &me.0].concat();
    if fs::read(&path).is_ok_and(|content| content == new) {
        return;
    }

    // The next start tries again. The file is needed only if the database is lost.
    if let Err(error) = whole_file::replace(&path, &new, 0o600) {
        warn!(%error, "can't save of which cluster this host is a member");
    }
}

fn saved(state_dir: &Path, me: &NodeId) -> Saved {
    match fs::read(state_dir.join(MEMBER)) {
        Ok(content) => match parse(&content) {
            Some((cluster, node)) if node == *me => Saved::Member(cluster),
            Some(_) => Saved::Nothing,
            None => Saved::Unreadable,
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Saved::Nothing,
        Err(_) => Saved::Unreadable,
    }
}

/// Returns the node that was last a member.
pub(super) fn saved_node(state_dir: &Path) -> Option<NodeId> {
    let content = fs::read(state_dir.join(MEMBER)).ok()?;
    parse(&content).map(|(_, node)| node)
}

pub(super) fn parse(content: &[u8]) -> Option<(ClusterId, NodeId)> {
    let (cluster, node) = content.split_first_chunk()?;
    let node = <[u8; 32]>::try_from(node).ok()?;
    let is_whole = whole_file::is_whole(cluster, 16) && whole_file::is_whole(&node, 32);
    is_whole.then_some((ClusterId(*cluster), NodeId(node)))
}

/// Checks for an empty file. Must be called before the database is opened, which would initialize
/// it. No daemon leaves an empty one.
pub(super) fn check_file(database: &Path, joins: bool) -> Result<()> {
    match fs::metadata(database) {
        Ok(file) if file.len() == 0 && !joins => bail!(lost(database, None)),
        _ => Ok(()),
    }
}

/// Returns an error if this node is a member but its database is lost.
pub(super) fn check_database(database: &Path, me: &NodeId) -> Result<()> {
    let saved = database.parent().map(|directory| saved(directory, me));
    match (fs::metadata(database), saved) {
        (Err(_), Some(Saved::Member(cluster))) => bail!(lost(database, Some(cluster))),
        _ => check_file(database, false),
    }
}

/// Returns the stored cluster. `joins`: cluster of the invitation, with which a lost database can
/// be replaced.
pub(super) fn cluster(
    database: &Path,
    me: &NodeId,
    stored: &Stored,
    joins: Option<&ClusterId>,
) -> Result<Option<ClusterId>> {
    let file = database.display();
    match node::cluster_of(stored) {
        Ok(None) => {}
        Ok(found) => return Ok(found),
        Err(MetaError::Later(later)) => bail!("{file}: {later}"),
        Err(error) => bail!(
            "can't read {file}: {error}. Nothing was changed. Start the version of weft that \
             wrote it, or restore it from a backup; to give this host's membership up: weft reset"
        ),
    }

    let member_of = database
        .parent()
        .map_or(Saved::Nothing, |dir| saved(dir, me));
    match (member_of, joins) {
        (Saved::Member(cluster), None) => bail!(lost(database, Some(cluster))),
        (Saved::Unreadable, None) => bail!(lost(database, None)),
        // The host must first leave its own cluster.
        (Saved::Member(cluster), Some(joins)) if cluster != *joins => Ok(Some(cluster)),
        _ => Ok(None),
    }
}

fn lost(database: &Path, cluster: Option<ClusterId>) -> String {
    let of = cluster.map_or_else(String::new, |cluster| format!(" of cluster {cluster}"));
    format!(
        "{} is empty, although this host is a member{of}. Nothing was changed. Restore a backup \
         (weft restore FILE), or join again with a token of that cluster: weft up --join TOKEN; \
         to give this host's membership up: weft reset",
        database.display()
    )
}

#[cfg(test)]
mod tests {
    use weft_core::store::Table;

    use super::*;

    const ME: NodeId = NodeId([1; 32]);
    const MINE: ClusterId = ClusterId([2; 16]);
    const OTHER: ClusterId = ClusterId([3; 16]);

    #[test]
    fn member_with_a_lost_database_creates_no_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let database = dir.path().join("weft.redb");
        let ask = |me: &NodeId, joins| cluster(&database, me, &Stored::default(), joins);
        assert_eq!(ask(&ME, None).unwrap(), None, "first start");
        save(dir.path(), &ME, &MINE);
        let refused = ask(&ME, None).unwrap_err().to_string();
        assert!(refused.contains("weft.redb is empty"), "{refused}");
        assert!(refused.contains("weft up --join TOKEN"), "{refused}");
        assert_eq!(ask(&ME, Some(&MINE)).unwrap(), None, "joins again");
        assert_eq!(ask(&ME, Some(&OTHER)).unwrap(), Some(MINE));
        assert_eq!(ask(&NodeId([9; 32]), None).unwrap(), None, "after a reset");
        fs::write(dir.path().join(MEMBER), b"").unwrap();
        assert!(ask(&ME, None).is_err(), "member of an unknown cluster");
        assert_eq!(ask(&ME, Some(&OTHER)).unwrap(), None);
    }

    #[test]
    fn membership_saved_by_an_older_weft_is_read() {
        for new in crate::vectors::files(MEMBER) {
            let (cluster, node) = parse(&new).unwrap();
            let dir = tempfile::tempdir().unwrap();
            save(dir.path(), &node, &cluster);
            assert_eq!(fs::read(dir.path().join(MEMBER)).unwrap(), new);
        }
    }

    #[test]
    fn empty_file_is_not_a_first_start() {
        let dir = tempfile::tempdir().unwrap();
        let database = dir.path().join("weft.redb");
        assert!(check_file(&database, false).is_ok(), "no file yet");
        fs::write(&database, b"").unwrap();
        assert!(check_file(&database, false).is_err());
        assert!(check_file(&database, true).is_ok());
    }

    #[test]
    fn unreadable_cluster_is_refused_with_a_remedy() {
        let mut stored = Stored::default();
        let key = Table::Cluster.key(&[b"cluster"]);
        stored.0.insert(key, vec![1, 2, 3]);
        let database = Path::new("/state/weft.redb");
        for joins in [None, Some(&MINE)] {
            let refused = cluster(database, &ME, &stored, joins);
            let refused = refused.unwrap_err().to_string();
            assert!(refused.contains("/state/weft.redb"), "{refused}");
            assert!(refused.contains("weft reset"), "{refused}");
        }
        let later = [&[0xff, 0xff][..], b"7.0.0"].concat();
        stored.0.insert(Table::Cluster.key(&[b"format"]), later);
        let refused = cluster(database, &ME, &stored, None).unwrap_err();
        assert!(refused.to_string().contains("use weft 7.0.0 or later"));
    }
}
