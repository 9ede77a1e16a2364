//! Tests of the start with every file of the state directory damaged in every way that a power cut
//! or a mistake can cause.

use std::fs;
use std::path::Path;

use anyhow::Result;
use weft_core::carriers::Esp;
use weft_core::crypto::{Cipher, Random};
use weft_core::identity::Identity;
use weft_core::node::{Input, Named, Node, NodeConfig, Output, Start};
use weft_core::vm::VmGeneration;
use weft_host::esp;
use weft_host::store::disk::Disk;
use weft_host::system::whole_file;
use weft_model::objects::Level;
use weft_model::{ClusterId, Label, Now, WallMicros};

use super::machine::tests::raspberry_pi;
use super::state::{HOST_STATE, StateDir, store_identity};
use super::{membership, stop};

const SERIAL: &str = "10000000d2f3a1b4";
const DAMAGES: [&str; 4] = ["empty", "half", "zeros", "a directory"];

/// Reaction of a start to a damaged file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Does {
    /// Ignores or recreates it silently, because nothing is lost.
    Goes,
    /// Continues with a warning.
    Assumes,
    /// Refuses with the file's name and a remedy, and changes nothing.
    Refuses,
}

/// Reactions for each file and damage. Events and flags are left out, because they may be lost.
const FILES: [(&str, [Does; 4]); 8] = {
    use Does::{Assumes, Goes, Refuses};
    [
        ("lock", [Goes, Goes, Goes, Refuses]),
        ("identity.key", [Refuses; 4]),
        ("weft.redb", [Refuses; 4]),
        ("machine", [Assumes; 4]),
        ("board", [Assumes; 4]),
        ("member", [Goes; 4]),
        (HOST_STATE, [Assumes; 4]),
        (esp::MEASURED, [Goes; 4]),
    ]
};

/// Reads the files as a start does. Returns the warnings and the cluster.
fn start(dir: &Path) -> Result<(Vec<String>, Option<ClusterId>)> {
    let state = StateDir::open(dir)?;
    let (identity, assumed) = state.identity(
        &mut Random::from_seed([7; 32]),
        &raspberry_pi(SERIAL),
        false,
    )?;
    let mut output: Vec<String> = assumed.iter().map(ToString::to_string).collect();
    let database = state.database();
    membership::check_file(&database, false)?;
    let (disk, stored) = Disk::open(&database, |_| {})?;
    let cluster = membership::cluster(&database, &identity.id(), &stored, None)?;
    if cluster.is_none() {
        found(identity.clone(), &disk);
        store_identity(dir)?;
    }
    if let Some(cluster) = &cluster {
        membership::save(dir, &identity.id(), cluster);
    }
    let (host, assumed) = stop::load_host_state(dir);
    output.extend(assumed.map(|cause| cause.to_string()));
    whole_file::replace(&dir.join(HOST_STATE), &serde_json::to_vec(&host)?, 0o600)?;
    assert!(esp::speeds(dir, || None).is_none());
    Ok((output, cluster))
}

/// Writes the records of a node that creates a cluster.
fn found(identity: Identity, disk: &Disk) {
    let config = NodeConfig {
        level: Level::OURS,
        name: Label::parse("alpha").unwrap(),
        named: Named::ByMachine,
        cipher: Cipher::ChaCha20Poly1305,
        host_addrs: Vec::new(),
        underlay: Vec::new(),
        names: Vec::new(),
        tcp_port: None,
        relay: false,
        detours: false,
        repair: false,
        trusted_subnets: Vec::new(),
        esp: Esp::Unasked,
        vm: VmGeneration::default(),
    };
    let range = "10.32.0.0/12".parse().unwrap();
    let stored = weft_core::store::Stored::default();
    let mut node = Node::new(
        identity,
        config,
        Start::Found { range },
        stored,
        Random::from_seed([9; 32]),
    );
    let mut out = Vec::new();
    node.start(Now::default(), WallMicros(1), &mut out);
    while node.cluster().is_none() {
        for output in std::mem::take(&mut out) {
            if let Output::Persist(id, batch) = output {
                disk.write(Some(id), batch);
                node.handle(Now::default(), Input::Persisted(id), &mut out);
            }
        }
    }
}

fn damage(path: &Path, how: &str) {
    let whole = fs::read(path).unwrap();
    let left = match how {
        "empty" => Vec::new(),
        "half" => whole[..whole.len() / 2].to_vec(),
        "zeros" => vec![0; whole.len()],
        _ => {
            fs::remove_file(path).unwrap();
            return fs::create_dir(path).unwrap();
        }
    };
    fs::write(path, left).unwrap();
}

#[test]
fn damaged_file_never_loses_the_membership() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    assert_eq!(start(dir).unwrap(), (Vec::new(), None), "first start");
    let (output, cluster) = start(dir).unwrap();
    assert!(output.is_empty() && cluster.is_some(), "{output:?}");
    let mut there: Vec<String> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    let mut known = FILES.map(|(name, _)| name.to_owned());
    there.sort();
    known.sort();
    assert_eq!(there, known);

    for (name, does) in FILES {
        let path = dir.join(name);
        for (how, does) in DAMAGES.into_iter().zip(does) {
            let whole = fs::read(&path).unwrap();
            damage(&path, how);
            let started = start(dir);
            let what = format!("{name}: {how}: {started:?}");
            match (does, started) {
                (Does::Goes, Ok((output, same))) => {
                    assert!(output.is_empty() && same == cluster, "{what}");
                }
                (Does::Assumes, Ok((output, same))) => {
                    assert!(output.len() == 1 && output[0].contains(name), "{what}");
                    assert_eq!(same, cluster, "{what}");
                }
                (Does::Refuses, Err(error)) => {
                    assert!(format!("{error:#}").contains(name), "{what}");
                    whole_file::replace(&path, &whole, 0o600).unwrap();
                }
                _ => panic!("{what}"),
            }
            assert_eq!(start(dir).unwrap(), (Vec::new(), cluster), "after {what}");
        }
    }
}
