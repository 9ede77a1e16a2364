//! Reads and writes `/proc/sys`. Its network settings are those of the calling thread's namespace.

use std::fs;
use std::io;
use std::path::PathBuf;

fn path(name: &str) -> PathBuf {
    PathBuf::from("/proc/sys").join(name)
}

/// Returns the value without the newline, or `None` if the kernel has no such setting (or no such
/// device).
pub(crate) fn read(name: &str) -> io::Result<Option<String>> {
    match fs::read_to_string(path(name)) {
        Ok(value) => Ok(Some(value.trim_end().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the ID of the kernel's current boot.
pub fn boot_id() -> Option<String> {
    read("kernel/random/boot_id").ok().flatten()
}

/// Writes a value. A missing setting is ignored.
pub(crate) fn write(name: &str, value: &str) -> io::Result<()> {
    match fs::write(path(name), value) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Writes a value if it differs from the present one. Returns whether it was written.
pub(crate) fn ensure(name: &str, value: &str) -> io::Result<bool> {
    match read(name)? {
        None => Ok(false),
        Some(found) if found == value => Ok(false),
        Some(_) => write(name, value).map(|()| true),
    }
}

/// Returns the devices under `net/<family>/conf`, without `all` and `default`.
pub(crate) fn devices(family: &str) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    let entries = match fs::read_dir(path(&format!("net/{family}/conf"))) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(names),
        Err(error) => return Err(error),
    };

    for entry in entries {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name != "all" && name != "default" {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

/// Whether the kernel supports IPv6. With `ipv6.disable=1` on its command line, the settings are
/// missing.
pub fn ipv6_available() -> bool {
    path("net/ipv6/conf").exists()
}

/// Whether IPv6 is enabled on this device.
pub(crate) fn ipv6_enabled(device: &str) -> bool {
    let disabled = read(&format!("net/ipv6/conf/{device}/disable_ipv6"));
    matches!(disabled, Ok(Some(value)) if value == "0")
}
