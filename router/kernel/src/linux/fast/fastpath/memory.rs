//! Keeps the [`FastMemory`] in sets of nftables, where the next daemon finds it.

use std::io;
use std::net::Ipv4Addr;

use crate::error::{Doing, Result};
use crate::filter::fastpath::{Backend, FastMemory, TABLE, TARGETS, TRANSLATED};
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::netlink::nfnetlink::{self, Batch, TableFamily, kind};
use crate::linux::netlink::raw::{CREATE, protocol, push, terminated};
use crate::linux::nftables::command::{feed, replacing};
use crate::linux::nftables::encode::{ITEM, NFT_MSG_DELSETELEM, NFT_MSG_NEWSETELEM, VALUE, nested};

impl WeftNetns {
    /// Restores the state that an earlier process saved in the kernel.
    ///
    /// # Errors
    /// The kernel's tables can't be read.
    pub fn fast_memory(&self) -> Result<FastMemory> {
        self.run(read)?
            .doing(|| "read the fast path's memory".into())
    }

    /// Saves the state for the next daemon. Must be called before any connection is exempted from
    /// tracking, on the fast path or beside it.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn save_fast_memory(&self, memory: &FastMemory) -> Result<()> {
        let saved = self.fast_memory()?;
        if saved == *memory {
            return Ok(());
        }

        if self.run(|| update(&saved, memory))?.is_ok() {
            self.transactions.count();
        } else {
            // The table or one of its sets does not exist yet.
            self.run(|| feed(&replacing(&format!("netdev {TABLE}"), memory.table())))??;
        }
        Ok(())
    }
}

fn read() -> io::Result<FastMemory> {
    let translated = nfnetlink::keys(TableFamily::Netdev, TABLE, TRANSLATED)?;
    let targets = nfnetlink::keys(TableFamily::Netdev, TABLE, TARGETS)?;

    let targets = targets.iter().filter_map(|key| key.first_chunk::<4>());
    Ok(FastMemory {
        translated: translated.iter().filter_map(|key| backend(key)).collect(),
        targets: targets.map(|ip| Ipv4Addr::from(*ip)).collect(),
    })
}

/// Each part of a key is padded to a multiple of four bytes.
fn backend(key: &[u8]) -> Option<Backend> {
    let ip: [u8; 4] = *key.first_chunk()?;
    let proto = protocol(key.get(4..)?)?;
    let port = u16::from_be_bytes(*key.get(8..)?.first_chunk()?);
    Some(Backend {
        ip: Ipv4Addr::from(ip),
        proto,
        port,
    })
}

fn backend_key(backend: &Backend) -> Vec<u8> {
    let [high, low] = backend.port.to_be_bytes();
    [
        backend.ip.octets(),
        [backend.proto.number(), 0, 0, 0],
        [high, low, 0, 0],
    ]
    .concat()
}

/// Sends the differences in one transaction. Replacing the table waits for a grace period of RCU.
fn update(old: &FastMemory, new: &FastMemory) -> io::Result<()> {
    let mut batch = Batch::new(TableFamily::Netdev);
    for (message, flags, one, other) in [
        (NFT_MSG_DELSETELEM, 0, old, new),
        (NFT_MSG_NEWSETELEM, CREATE, new, old),
    ] {
        let translated = one.translated.difference(&other.translated);
        let translated = translated.map(|backend| (TRANSLATED, backend_key(backend)));
        let targets = one.targets.difference(&other.targets);
        let targets = targets.map(|ip| (TARGETS, ip.octets().to_vec()));

        for (set, key) in translated.chain(targets) {
            batch.add(kind(message), flags, |body| {
                push(body, 1, &terminated(TABLE));
                push(body, 2, &terminated(set));
                push(body, 3, &nested(ITEM, &nested(1, &nested(VALUE, &key))));
            });
        }
    }
    nfnetlink::open()?.transact(&batch.finish())
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};
    use weft_model::Proto;

    use super::*;
    use crate::linux::system::netns::alone;

    fn memory(numbers: &[u8]) -> FastMemory {
        let ips = numbers.iter().map(|n| Ipv4Addr::new(10, 32, 0, *n));
        let backend = |ip| Backend {
            ip,
            proto: Proto::Udp,
            port: 8080,
        };
        FastMemory {
            translated: ips.clone().map(backend).collect(),
            targets: ips.collect(),
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn updates_apply_to_the_elements_that_nft_has_written() {
        alone(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            let first = memory(&[1, 2]);
            assert!(update(&read()?, &first).is_err(), "no table");
            feed(&replacing(&format!("netdev {TABLE}"), first.table())).unwrap();

            for next in [memory(&[2, 3]), memory(&[])] {
                update(&read()?, &next)?;
                assert_eq!(read()?, next);
            }
            Ok(())
        })
        .unwrap();
    }
}
