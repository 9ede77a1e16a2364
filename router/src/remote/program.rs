//! Program to install on other hosts: this one, or a given file.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use weft_model::digest::sha256;

/// Values of `e_machine` in elf(5), and the output of `uname -m` on such machines.
const MACHINES: [(u16, &str); 4] = [
    (62, "x86_64"),
    (183, "aarch64"),
    (243, "riscv64"),
    (40, "armv7l"),
];

pub(super) struct Program {
    path: PathBuf,
    pub(super) bytes: Vec<u8>,
}

impl Program {
    pub(super) fn read(named: Option<&Path>) -> anyhow::Result<Self> {
        let path = named.unwrap_or(Path::new("/proc/self/exe")).to_owned();
        let bytes = std::fs::read(&path)
            .with_context(|| format!("can't read the program {}", path.display()))?;
        if !bytes.starts_with(b"\x7fELF") {
            bail!("{} is not a Linux program", path.display());
        }
        Ok(Self { path, bytes })
    }

    /// Machine for which the program was built, as `uname -m` prints it.
    fn machine(&self) -> &'static str {
        let number = self
            .bytes
            .get(18..20)
            .map(|at| u16::from_le_bytes([at[0], at[1]]));
        let known = MACHINES
            .iter()
            .find(|(machine, _)| Some(*machine) == number);
        known.map_or("another machine", |(_, name)| *name)
    }

    pub(super) fn check(&self, machine: &str) -> anyhow::Result<()> {
        if self.machine() != machine {
            bail!(
                "the host's processor is {machine}, but {} is for {}; pass a suitable program \
                 with --program",
                self.path.display(),
                self.machine()
            );
        }
        Ok(())
    }

    /// SHA-256 digest, as sha256sum(1) prints it.
    pub(super) fn digest(&self) -> String {
        sha256(&self.bytes)
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_must_fit_the_machine() {
        let program = Program::read(None).unwrap();
        let here = std::env::consts::ARCH;
        program.check(here).unwrap();
        let error = program.check("m68k").unwrap_err().to_string();
        assert!(
            error.contains("--program") && error.contains(here),
            "{error}"
        );
        let text = Program::read(Some(Path::new("/etc/passwd")));
        assert!(text.is_err_and(|error| error.to_string().contains("not a Linux program")));
    }
}
