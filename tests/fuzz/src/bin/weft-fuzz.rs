//! Entry point for libFuzzer: `WEFT_FUZZ` names the target. With `WEFT_FUZZ_UNPACK` it only writes
//! the target's inputs to the subdirectories `seeds` and `retained` of that directory; with
//! `WEFT_FUZZ_KEEP` it only adds that directory's inputs to the kept ones. `tests/fuzz/run` builds
//! and runs it.

#![no_main]

use std::path::Path;
use std::sync::LazyLock;

use weft_fuzz::kept::{self, Input};
use weft_fuzz::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("WEFT_FUZZ").unwrap_or_default();
    Target::named(&name).unwrap_or_else(|| {
        let names: Vec<_> = TARGETS.iter().map(|target| target.name).collect();
        eprintln!("WEFT_FUZZ is \"{name}\", and none of: {}", names.join(" "));
        std::process::exit(2);
    })
});

/// Writes a target's inputs to files, and reads the ones to keep.
fn files() -> std::io::Result<bool> {
    let seeds = || (TARGET.seeds)();
    if let Some(dir) = std::env::var_os("WEFT_FUZZ_UNPACK") {
        let dir = Path::new(&dir);
        let seeds = seeds().into_iter().map(|data| Input { name: None, data });
        kept::unpack(&seeds.collect::<Vec<_>>(), &dir.join("seeds"))?;
        kept::unpack(&kept::read(TARGET.name)?, &dir.join("kept"))?;
        return Ok(true);
    }
    if let Some(dir) = std::env::var_os("WEFT_FUZZ_KEEP") {
        let count = kept::replace(TARGET.name, &seeds(), Path::new(&dir))?;
        println!("{}: {count} kept", TARGET.name);
        return Ok(true);
    }
    Ok(false)
}

libfuzzer_sys::fuzz_target!(
    init: {
        LazyLock::force(&TARGET);
        match files() {
            Ok(false) => {}
            Ok(true) => std::process::exit(0),
            Err(error) => {
                eprintln!("{}: {error}", TARGET.name);
                std::process::exit(1);
            }
        }
    },
    |data: &[u8]| {
        TARGET.run(data);
    }
);
