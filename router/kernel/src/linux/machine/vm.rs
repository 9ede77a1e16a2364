//! Detects that this virtual machine was resumed from a snapshot. Another copy with the same memory
//! may be running.
//!
//! There are two signals:
//!
//! * A counter that the hypervisor writes to a shared page. It needs Linux 6.13 and a VMClock
//!   device.
//! * A kernel log message about the reseeded random number generator. It needs Linux 5.18 and a VM
//!   generation ID device (VMGENID).
//!
//! The counter changes before the machine resumes. The message follows a moment later. Clocks are
//! no help: they continue from the time of the snapshot until they are set.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use tracing::{info, warn};

use crate::linux::system::sys::{self, Page};

const DEVICE: &str = "/dev/vmclock0";
const LOG: &str = "/dev/kmsg";
/// Directories of the VMGENID driver, before and since Linux 6.10.
const DRIVERS: [&str; 2] = [
    "/sys/bus/acpi/drivers/vmgenid",
    "/sys/bus/platform/drivers/vmgenid",
];
/// Logged by `add_vmfork_randomness()` in the kernel's drivers/char/random.c.
const LINE: &str = "crng reseeded due to virtual machine fork";

/// linux/vmclock-abi.h, as indices of little-endian 64-bit words. The first word has magic and
/// size.
const MAGIC: u32 = 0x4b4c_4356;
const DISRUPTION_MARKER: usize = 2;
const FLAGS: usize = 3;
const VM_GENERATION_COUNTER: usize = 13;
const HAS_VM_GENERATION_COUNTER: u64 = 1 << 8;

/// Has its own cache line, because the packet threads read the counter for each packet.
#[repr(align(128))]
struct CachePadded(AtomicU64);

/// Returns a number that changes whenever this machine is resumed from a snapshot, if the
/// hypervisor reports it.
pub fn vm_resume_count() -> &'static AtomicU64 {
    static FOUND: OnceLock<&AtomicU64> = OnceLock::new();
    FOUND.get_or_init(find)
}

/// Finds the best available signal. May start a thread.
fn find() -> &'static AtomicU64 {
    static COUNTED: CachePadded = CachePadded(AtomicU64::new(0));
    let page = File::open(DEVICE).and_then(|device| sys::map_page(device.as_fd()));
    if let Some(counter) = page.ok().and_then(counter) {
        return counter;
    }

    if DRIVERS.iter().any(|driver| has_device(Path::new(driver)))
        && let Err(error) = watch_log(&COUNTED.0)
    {
        // Unprivileged containers can't read the log, and their administrators can't change that.
        info!(
            %error,
            "can't read {LOG}: resuming from a snapshot is only detected when the clock is set"
        );
    }
    &COUNTED.0
}

fn watch_log(counter: &'static AtomicU64) -> io::Result<()> {
    let mut log = File::open(LOG)?;
    log.seek(SeekFrom::End(0))?;
    let thread = thread::Builder::new().name("weft-vm".to_owned());
    thread.spawn(move || count(log, counter)).map(drop)
}

fn counter(page: &'static Page) -> Option<&'static AtomicU64> {
    let word = |at: usize| u64::from_le(page[at].load(Ordering::Acquire));
    let magic = word(0) as u32;
    let size = (word(0) >> 32) as u32;

    let has_room = size as usize >= (VM_GENERATION_COUNTER + 1) * size_of::<u64>();
    let at = match word(FLAGS) & HAS_VM_GENERATION_COUNTER {
        0 => DISRUPTION_MARKER,
        _ if has_room => VM_GENERATION_COUNTER,
        _ => return None,
    };
    (magic == MAGIC).then(|| &page[at])
}

/// Whether a driver has a device: its directory contains symbolic links to its devices and to its
/// module.
fn has_device(driver: &Path) -> bool {
    let entries = fs::read_dir(driver).into_iter().flatten().flatten();
    let mut links = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_symlink()));
    links.any(|link| link.file_name() != "module")
}

/// Counts the messages. Each read blocks and returns one message of the log.
fn count(mut log: impl Read, counter: &AtomicU64) {
    let mut message = [0; 8192];
    loop {
        match log.read(&mut message) {
            Ok(0) => return,
            Ok(length) if String::from_utf8_lossy(&message[..length]).contains(LINE) => {
                counter.fetch_add(1, Ordering::Release);
            }
            Ok(_) => {}
            // Messages were overwritten before they were read. They don't count, because any flood
            // of messages has this effect.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return warn!(%error, "can't continue reading {LOG}"),
        }
    }
}

/// Reseeds the kernel's random number generator from the processor. Otherwise all copies of a
/// snapshot would draw the same numbers for a moment.
pub fn reseed_random() -> io::Result<()> {
    sys::reseed_random(File::open("/dev/urandom")?.as_fd())
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::fs::{FileExt, symlink};

    use super::*;

    /// Creates a file that looks like a VMClock device with this size and these flags.
    fn device(size: u32, flags: u64) -> File {
        let mut file = tempfile();
        file.write_all(&[0; 4096]).unwrap();
        file.write_all_at(&MAGIC.to_le_bytes(), 0).unwrap();
        file.write_all_at(&size.to_le_bytes(), 4).unwrap();
        file.write_all_at(&flags.to_le_bytes(), 24).unwrap();
        file
    }

    fn tempfile() -> File {
        let path = std::env::temp_dir().join(format!("weft-vm-{:?}", thread::current().id()));
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(&path);
        fs::remove_file(path).unwrap();
        file.unwrap()
    }

    #[test]
    fn the_hypervisor_s_counter_is_read() {
        for (size, flags, offset) in [(104, 0, 16), (112, 1 << 8, 104)] {
            let device = device(size, flags);
            let counter = counter(sys::map_page(device.as_fd()).unwrap()).unwrap();
            let before = counter.load(Ordering::Acquire);
            device.write_all_at(&[7], offset).unwrap();
            assert_ne!(counter.load(Ordering::Acquire), before);
        }
        let other = tempfile();
        other.set_len(4096).unwrap();
        assert!(counter(sys::map_page(other.as_fd()).unwrap()).is_none());
    }

    #[test]
    fn only_the_kernel_s_fork_message_is_counted() {
        struct Log(Vec<io::Result<&'static str>>);
        impl Read for Log {
            fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
                let message = self.0.pop().unwrap_or(Ok(""))?;
                into[..message.len()].copy_from_slice(message.as_bytes());
                Ok(message.len())
            }
        }
        let counter = AtomicU64::new(0);
        let fork = "5,812,90,-;random: crng reseeded due to virtual machine fork\n";
        let other = "6,813,91,-;eth0: link up\n";
        let lost = || Err(ErrorKind::BrokenPipe.into());
        count(
            Log(vec![lost(), Ok(other), Ok(fork), lost(), Ok(other)]),
            &counter,
        );
        assert_eq!(counter.load(Ordering::Acquire), 1);
    }

    #[test]
    fn a_driver_directory_with_only_a_module_has_no_device() {
        let driver = std::env::temp_dir().join(format!("weft-driver-{}", std::process::id()));
        fs::create_dir(&driver).unwrap();
        fs::write(driver.join("bind"), b"").unwrap();
        symlink("../module", driver.join("module")).unwrap();
        let before = has_device(&driver);
        symlink("../../device", driver.join("VMGENCTR:00")).unwrap();
        let after = has_device(&driver);
        fs::remove_dir_all(&driver).unwrap();
        assert_eq!((before, after), (false, true));
    }
}
