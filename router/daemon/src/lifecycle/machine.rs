//! Identifies the machine: a state directory that was copied to another machine must not be used
//! there.
//!
//! The machine id is not enough, because it is copied with the disk. PCs, servers and most virtual
//! machines also have a UUID in their firmware (DMI), and boards such as the Raspberry Pi have a
//! serial number in their device tree. Machines with neither are identified by their built-in
//! network cards. Without those, the other nodes notice that two hosts use one key.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};
use tracing::warn;
use weft_host::system::whole_file;
use weft_host::warning::{DaemonWarning, Lost};
use weft_model::NodeId;
use weft_model::digest::sha256;

/// Hash of machine id and UUID.
pub(super) const MACHINE: &str = "machine";
/// Hashes of the serial number or network cards, for machines without a UUID.
pub(super) const BOARD: &str = "board";

/// `addr_assign_type` of a card's permanent address (`NET_ADDR_PERM`).
const PERMANENT: &str = "0";

/// Properties that identify a machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Machine {
    /// Content of `/etc/machine-id`.
    id: Vec<u8>,
    /// Content of the firmware's UUID file.
    uuid: Vec<u8>,
    serial: Option<String>,
    cards: BTreeSet<String>,
}

impl Machine {
    /// The machine with this root directory: `/`, except in tests.
    pub(super) fn at(root: &Path) -> Self {
        let read = |path: &str| fs::read(root.join(path)).unwrap_or_default();
        let mut id = read("etc/machine-id");
        // systemd creates another one at each boot if it can't store it
        // (systemd-machine-id-commit.service(8)).
        if id == read("run/machine-id") {
            id.clear();
        }

        let mut machine = Self {
            id,
            uuid: read("sys/class/dmi/id/product_uuid"),
            ..Self::default()
        };
        if !is_unique(&machine.uuid) {
            let serial = read("sys/firmware/devicetree/base/serial-number");
            machine.serial = is_unique(&serial).then(|| text(&serial));
        }
        if !is_unique(&machine.uuid) && machine.serial.is_none() {
            machine.cards = cards(&root.join("sys/class/net"));
        }
        machine
    }

    /// Returns an error if the node's state directory was copied from another machine.
    pub(super) fn check(&self, state_dir: &Path, node: &NodeId) -> Result<()> {
        let stored = [
            self.compare_binding(state_dir, node),
            self.compare_board(state_dir, node).0,
        ];
        if stored.contains(&Comparison::OfAnother) {
            bail!(
                "{} was copied from another machine, but a node must not run twice. If this \
                 machine permanently replaces the other one: weft up --rebind; to join as a new \
                 node: weft reset, then weft up --join TOKEN",
                state_dir.display()
            );
        }
        Ok(())
    }

    /// Binds the state directory to this machine. Returns a warning if a file was damaged.
    pub(super) fn bind(&self, state_dir: &Path, node: &NodeId) -> Option<DaemonWarning> {
        let binding = self.binding(node).to_vec();
        let (board_comparison, board) = self.compare_board(state_dir, node);
        let board = serde_json::to_vec(&board).expect("plain data always encodes");
        let files = [
            (MACHINE, self.compare_binding(state_dir, node), binding),
            (BOARD, board_comparison, board),
        ];

        let mut warning = None;
        for (name, stored, contents) in files {
            let file = state_dir.join(name);
            // Writes nothing, so that a start works with a full disk.
            if stored == Comparison::Right {
                continue;
            }

            // The next start tries again.
            if let Err(error) = whole_file::replace(&file, &contents, 0o600) {
                warn!(%error, "can't save to which machine this state directory belongs");
            }
            if stored == Comparison::Damaged {
                let lost = Lost::Machine;
                warning = Some(DaemonWarning::FileLost { file, lost });
            }
        }
        warning
    }

    fn compare_binding(&self, state_dir: &Path, node: &NodeId) -> Comparison {
        let binding = self.binding(node);
        // Systems without systemd get a machine id when D-Bus is installed.
        let without_id = Self {
            id: Vec::new(),
            ..self.clone()
        };

        match fs::read(state_dir.join(MACHINE)) {
            Ok(stored) if stored == binding => Comparison::Right,
            Ok(stored) if stored == without_id.binding(node) => Comparison::Absent,
            Ok(stored) if whole_file::is_whole(&stored, binding.len()) => Comparison::OfAnother,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Comparison::Absent,
            Ok(_) | Err(_) => Comparison::Damaged,
        }
    }

    /// Compares the file for machines without a UUID, and returns its new content.
    fn compare_board(&self, state_dir: &Path, node: &NodeId) -> (Comparison, Board) {
        let present = self.board(node);
        let stored = match fs::read(state_dir.join(BOARD)) {
            Ok(stored) => serde_json::from_slice::<Board>(&stored).ok(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(Board::default()),
            Err(_) => None,
        };

        let Some(stored) = stored else {
            return (Comparison::Damaged, present);
        };
        if stored.is_other(&present) {
            return (Comparison::OfAnother, present);
        }

        let both = present.and(&stored);
        if both == stored {
            (Comparison::Right, both)
        } else {
            (Comparison::Absent, both)
        }
    }

    /// Content of the file that every version writes. Hashed with the node's id, so that it does
    /// not reveal the machine's ids.
    fn binding(&self, node: &NodeId) -> [u8; 32] {
        sha256(&[&node.0[..], &self.id, &[0], &self.uuid, &[0]].concat())
    }

    fn board(&self, node: &NodeId) -> Board {
        Board {
            serial: self.serial.as_ref().map(|serial| short_hash(node, serial)),
            cards: self
                .cards
                .iter()
                .map(|card| short_hash(node, card))
                .collect(),
        }
    }
}

fn short_hash(node: &NodeId, property: &str) -> String {
    let hash = sha256(&[&node.0[..], property.as_bytes()].concat());
    let start = hash.first_chunk().expect("a hash has 32 bytes");
    format!("{:016x}", u64::from_be_bytes(*start))
}

/// Result of comparing a file with this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Right,
    /// The file is missing or incomplete.
    Absent,
    Damaged,
    OfAnother,
}

/// Stored hashes of the properties that tell machines without a UUID apart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Board {
    serial: Option<String>,
    cards: BTreeSet<String>,
}

impl Board {
    /// Whether this is certainly another machine. One common network card suffices for the same
    /// machine, because cards can be added and replaced.
    fn is_other(&self, present: &Self) -> bool {
        match (&self.serial, &present.serial) {
            (Some(stored), Some(present)) => stored != present,
            _ => {
                let both = !self.cards.is_empty() && !present.cards.is_empty();
                both && self.cards.is_disjoint(&present.cards)
            }
        }
    }

    /// Adds previously known properties, because a card may be detected only after weft starts.
    fn and(self, stored: &Self) -> Self {
        Self {
            serial: self.serial.or_else(|| stored.serial.clone()),
            cards: &self.cards | &stored.cards,
        }
    }
}

/// Whether a number identifies a machine. Some firmware has zeros, one repeated digit or a sequence
/// of digits instead.
fn is_unique(number: &[u8]) -> bool {
    let digits: Vec<u8> = number
        .iter()
        .copied()
        .filter(u8::is_ascii_alphanumeric)
        .collect();
    let sequences = [
        &b"0123456789abcdef"[..],
        b"03000200040005000006000700080009",
    ];

    let is_sequence = sequences
        .iter()
        .any(|sequence| sequence.eq_ignore_ascii_case(&digits));
    digits.iter().any(|digit| *digit != digits[0]) && !is_sequence
}

fn text(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    text.trim_matches(|c: char| c == '\0' || c.is_whitespace())
        .to_owned()
}

/// Returns the permanent addresses of built-in network cards. USB cards don't count, because they
/// can be moved.
fn cards(directory: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| built_in_address(&entry.path()))
        .collect()
}

fn built_in_address(card: &Path) -> Option<String> {
    let bus = fs::read_link(card.join("device/subsystem")).ok()?;
    let assign_type = fs::read(card.join("addr_assign_type")).ok()?;
    if bus.ends_with("usb") || text(&assign_type) != PERMANENT {
        return None;
    }

    let address = fs::read(card.join("address")).ok()?;
    Some(text(&address))
}

#[cfg(test)]
pub(super) mod tests {
    use std::os::unix::fs::symlink;

    use weft_core::crypto::Random;

    use super::*;
    use crate::lifecycle::state::{StateDir, store_identity};

    const NODE: NodeId = NodeId([7; 32]);

    fn write(root: &Path, path: &str, contents: &str) {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, contents).unwrap();
    }

    /// Creates a network card on a bus.
    fn card(root: &Path, name: &str, bus: &str, address: &str, assigned: &str) {
        let card = format!("sys/class/net/{name}");
        write(root, &format!("{card}/address"), &format!("{address}\n"));
        write(
            root,
            &format!("{card}/addr_assign_type"),
            &format!("{assigned}\n"),
        );
        fs::create_dir_all(root.join(&card).join("device")).unwrap();
        symlink(
            format!("/sys/bus/{bus}"),
            root.join(card).join("device/subsystem"),
        )
        .unwrap();
    }

    /// Machine from a copied disk: the machine id is always the same.
    fn machine(prepare: impl FnOnce(&Path)) -> Machine {
        let root = tempfile::tempdir().unwrap();
        write(
            root.path(),
            "etc/machine-id",
            "0123456789abcdef0123456789abcdef\n",
        );
        prepare(root.path());
        Machine::at(root.path())
    }

    /// Board with this serial number.
    pub(in crate::lifecycle) fn raspberry_pi(serial: &str) -> Machine {
        machine(|root| {
            let path = "sys/firmware/devicetree/base/serial-number";
            write(root, path, &format!("{serial}\0"));
            card(root, "eth0", "platform", "dc:a6:32:01:02:03", "0");
        })
    }

    fn is_other(stored: &Machine, present: &Machine) -> bool {
        stored.board(&NODE).is_other(&present.board(&NODE))
    }

    #[test]
    fn binding_of_an_older_weft_is_the_same() {
        let machine = machine(|root| {
            let uuid = "4c4c4544-0042-3510-8052-b4c04f4e4d32\n";
            write(root, "sys/class/dmi/id/product_uuid", uuid);
            card(root, "eth0", "pci", "52:54:00:01:02:03", "0");
        });
        let member = crate::vectors::files("member").remove(0);
        let node = NodeId(member[16..].try_into().unwrap());
        for binding in crate::vectors::files("machine") {
            assert_eq!(binding, machine.binding(&node));
        }
        assert_eq!(machine.board(&node), Board::default(), "its UUID says all");
        for board in crate::vectors::unchanged::<Board>(BOARD) {
            assert_eq!(board, raspberry_pi("10000000a1b2c3d4").board(&node));
        }
    }

    #[test]
    fn boards_are_distinguished_by_serial_number() {
        let [one, two] = ["10000000d2f3a1b4", "10000000d2f3a1b5"].map(raspberry_pi);
        assert_eq!(one.binding(&NODE), two.binding(&NODE));
        assert!(is_other(&one, &two) && !is_other(&one, &one));
        for unset in ["", "0000000000000000", "0123456789ABCDEF"] {
            assert!(
                !is_other(&one, &raspberry_pi(unset)),
                "no distinguishing property"
            );
        }
    }

    #[test]
    fn copied_disk_is_refused_until_it_is_rebound() {
        let [one, two] = ["10000000d2f3a1b4", "10000000d2f3a1b5"].map(raspberry_pi);
        let dir = tempfile::tempdir().unwrap();
        let start = |machine: &Machine, rebind| {
            let state = StateDir::open(dir.path()).unwrap();
            let identity = state.identity(&mut Random::from_seed([7; 32]), machine, rebind);
            identity.map(|(identity, assumed)| {
                assert!(assumed.is_none(), "not damaged");
                identity.id()
            })
        };
        let node = start(&one, false).unwrap();
        store_identity(dir.path()).unwrap();
        let refused = start(&two, false).unwrap_err().to_string();
        assert!(refused.contains("weft up --rebind"), "{refused}");
        assert_eq!(start(&one, false).unwrap(), node);
        assert_eq!(start(&two, true).unwrap(), node);
        assert_eq!(start(&two, false).unwrap(), node);
        assert!(start(&one, false).is_err(), "the old machine was replaced");
        // Older versions stored only the machine id.
        fs::remove_file(dir.path().join(BOARD)).unwrap();
        assert_eq!(start(&one, false).unwrap(), node);
        assert!(start(&two, false).is_err(), "bound by that start");
    }

    #[test]
    fn machine_id_may_be_created_later() {
        let with_id = machine(|_| {});
        let without_id = Machine::default();
        let dir = tempfile::tempdir().unwrap();
        let check = |machine: &Machine| machine.check(dir.path(), &NODE);
        without_id.bind(dir.path(), &NODE);
        check(&with_id).unwrap();
        assert_eq!(with_id.bind(dir.path(), &NODE), None, "no warning");
        check(&with_id).unwrap();
        check(&without_id).unwrap_err();
    }

    #[test]
    fn machine_id_of_a_single_boot_is_ignored() {
        let boot = |id: &str| {
            machine(|root| {
                write(root, "etc/machine-id", id);
                write(root, "run/machine-id", id);
            })
        };
        let dir = tempfile::tempdir().unwrap();
        boot("1f").bind(dir.path(), &NODE);
        boot("2e").check(dir.path(), &NODE).unwrap();
        let stored = machine(|_| {});
        stored.check(dir.path(), &NODE).unwrap();
    }

    #[test]
    fn machines_without_numbers_are_distinguished_by_network_cards() {
        let with = |cards: &[(&str, &str, &str, &str)]| {
            machine(|root| {
                for (name, bus, address, assigned) in cards {
                    card(root, name, bus, address, assigned);
                }
            })
        };
        let first = ("eth0", "virtio", "52:54:00:00:00:01", "0");
        let second = ("eth1", "virtio", "52:54:00:00:00:02", "0");
        let stick = ("eth2", "usb", "00:e0:4c:00:00:03", "0");
        let random = ("eth3", "virtio", "0a:00:00:00:00:04", "1");
        let one = with(&[first, stick]);
        assert!(is_other(&one, &with(&[second, stick])));
        assert!(!is_other(&one, &with(&[first, second])), "card added");
        let both = with(&[first, second]).board(&NODE);
        let late = with(&[second]).board(&NODE).and(&both);
        assert!(
            !late.is_other(&one.board(&NODE)),
            "cards may appear in any order"
        );
        assert!(!is_other(&one, &with(&[stick, random])), "no built-in card");
    }
}
