//! Decides whether this host offers encryption in the kernel to its peers (`weft up --esp`).

mod link_speed;
mod race;
mod speeds;

use std::fs;
use std::io;
use std::path::Path;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use tracing::{debug, info, warn};
use weft_core::carriers::Esp;
use weft_core::crypto::Cipher;

use crate::system::whole_file;

pub use speeds::Speeds;

/// File in the state directory with the measured speeds.
pub const MEASURED: &str = "esp.json";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EspUse {
    /// weft encrypts.
    Never,
    /// The kernel encrypts if both hosts support it and it is faster on this one.
    #[default]
    Auto,
    /// The kernel encrypts if both hosts support it.
    Always,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"{0}\" must be never, auto or always")]
pub struct UnknownEspUse(String);

impl FromStr for EspUse {
    type Err = UnknownEspUse;

    fn from_str(text: &str) -> Result<Self, UnknownEspUse> {
        match text {
            "never" => Ok(EspUse::Never),
            "auto" => Ok(EspUse::Auto),
            "always" => Ok(EspUse::Always),
            other => Err(UnknownEspUse(other.to_owned())),
        }
    }
}

/// Speeds with the versions they were measured with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Measured {
    /// The kernel's release.
    kernel: String,
    /// weft's version.
    weft: String,
    /// `None` if the measurement failed.
    speeds: Option<Speeds>,
}

impl Measured {
    fn holds_for(&self, kernel: &str, weft: &str) -> bool {
        self.kernel == kernel && self.weft == weft
    }
}

/// Returns whether this host can and should use ESP. The kernel's support is tested only if it
/// matters, and at each start, because modules come and go. The speed is measured once for each
/// version of kernel and weft; `progress` is called before. Blocks.
pub fn ability(
    wanted: EspUse,
    cipher: Cipher,
    state_dir: &Path,
    progress: impl FnOnce(&str),
) -> Esp {
    if wanted == EspUse::Never {
        return Esp::Unasked;
    }
    if let Err(error) = weft_kernel::esp_available() {
        return lacking(wanted, &error);
    }
    if wanted == EspUse::Always {
        return Esp::Ready;
    }

    let measured = speeds(state_dir, || {
        progress("measuring whether the kernel encrypts faster than weft (once)");
        race::run(cipher)
            .inspect_err(|error| {
                let error = format!("{error:#}");
                info!(%error, "can't measure whether the kernel encrypts faster; weft encrypts");
            })
            .ok()
    });

    let Some(speeds) = measured else {
        debug!("the speed of the kernel's encryption is unknown; weft encrypts");
        return Esp::Unasked;
    };
    let link_bytes_per_second = link_speed::fastest();
    if speeds.favour_kernel(link_bytes_per_second) {
        info!(%speeds, link_bytes_per_second, "the kernel encrypts faster and is offered to peers");
        Esp::Ready
    } else {
        info!(%speeds, "the kernel does not encrypt faster; weft encrypts");
        Esp::Unasked
    }
}

/// Reports a kernel without ESP: as a warning and in the peers' status if ESP was requested,
/// otherwise in the debug log.
fn lacking(wanted: EspUse, error: &dyn std::error::Error) -> Esp {
    if wanted == EspUse::Always {
        warn!(%error, "this kernel does not support ESP; weft encrypts");
        return Esp::Lacking(error.to_string());
    }
    debug!(%error, "this kernel does not support ESP; weft encrypts");
    Esp::Unasked
}

/// Returns the saved speeds, or measures and saves them.
pub fn speeds(state_dir: &Path, measure: impl FnOnce() -> Option<Speeds>) -> Option<Speeds> {
    let path = state_dir.join(MEASURED);
    let kernel = release();
    let weft = env!("CARGO_PKG_VERSION").to_owned();
    if let Some(known) = load(&path).filter(|known| known.holds_for(&kernel, &weft)) {
        return known.speeds;
    }

    let speeds = measure();
    let measured = Measured {
        kernel,
        weft,
        speeds,
    };
    if let Err(error) = save(&path, &measured) {
        warn!(%error, "can't save the measured speeds; the next start will measure again");
    }
    speeds
}

fn release() -> String {
    fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default()
}

/// Returns `None` if the file is missing or damaged.
fn load(path: &Path) -> Option<Measured> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

fn save(path: &Path, measured: &Measured) -> io::Result<()> {
    let bytes = serde_json::to_vec(measured).map_err(io::Error::other)?;
    whole_file::replace(path, &bytes, 0o600)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vectors;

    #[test]
    fn speeds_saved_by_an_older_weft_are_read() {
        let saved = vectors::unchanged::<Measured>("esp.json");
        let versions = [
            "0.1.0", "0.1.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0",
        ];
        for (measured, weft) in saved.iter().zip(versions) {
            assert!(measured.holds_for("6.8.0-45-generic\n", weft));
        }
    }

    #[test]
    fn speeds_are_valid_for_one_kernel_and_weft_version() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(MEASURED);
        assert_eq!(load(&path), None);
        let measured = Measured {
            kernel: release(),
            weft: env!("CARGO_PKG_VERSION").to_owned(),
            speeds: Some(Speeds {
                kernel: 2,
                own: 1,
                requests: None,
            }),
        };
        save(&path, &measured).unwrap();
        let known = || speeds(dir.path(), || panic!("it was measured already"));
        assert_eq!(known(), measured.speeds);
        assert!(!measured.holds_for("another kernel", &measured.weft));
        assert!(!measured.holds_for(&measured.kernel, "another version"));
        // A failed measurement is not repeated at each start.
        let speeds = None;
        save(&path, &Measured { speeds, ..measured }).unwrap();
        assert_eq!(known(), None);
        fs::write(&path, "{").unwrap();
        assert_eq!(load(&path), None);
    }
}
