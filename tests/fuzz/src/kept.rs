//! The kept corpus: one text file per target, `corpus/TARGET`, with one base64 input per line. An
//! input that once caused a failure is preceded by its name: `broke-WHAT BASE64`. Lines are sorted,
//! so equal inputs give equal files.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};

use data_encoding::BASE64;

/// A kept input.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Input {
    /// `broke-WHAT` if the input once caused a failure. Such inputs are never removed.
    pub name: Option<String>,
    /// Never empty: libFuzzer starts with the empty input anyway.
    pub data: Vec<u8>,
}

/// Directory of the files.
pub fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus")
}

/// Reads the inputs kept for a target.
///
/// # Errors
/// The file can't be read, or has an invalid line.
pub fn read(target: &str) -> Result<Vec<Input>> {
    let path = directory().join(target);
    let text = fs::read_to_string(&path).map_err(|error| {
        let text = format!("{}: {error}", path.display());
        Error::new(error.kind(), text)
    })?;
    let parse = |line| {
        let wrong = || format!("{}: no input: {line}", path.display());
        parse(line).ok_or_else(|| Error::new(ErrorKind::InvalidData, wrong()))
    };
    text.lines().map(parse).collect()
}

/// Replaces the kept inputs with the files of a directory. Inputs that once caused a failure stay.
///
/// # Errors
/// A file can't be read or written.
pub fn replace(target: &str, seeds: &[Vec<u8>], by: &Path) -> Result<usize> {
    let before = read(target)?.into_iter();
    let mut inputs: BTreeSet<Input> = before.filter(|input| input.name.is_some()).collect();
    // Seeds are generated each time.
    let mut known: BTreeSet<Vec<u8>> = seeds.iter().cloned().collect();
    known.extend(inputs.iter().map(|input| input.data.clone()));
    for entry in fs::read_dir(by)? {
        let data = fs::read(entry?.path())?;
        if !data.is_empty() && !known.contains(&data) {
            inputs.insert(Input { name: None, data });
        }
    }
    let text: String = inputs.iter().map(line).collect();
    fs::write(directory().join(target), text)?;
    Ok(inputs.len())
}

/// Writes each input to its own file, as libFuzzer expects.
///
/// # Errors
/// A file can't be written.
pub fn unpack(inputs: &[Input], into: &Path) -> Result<()> {
    fs::create_dir_all(into)?;
    for (number, Input { name, data }) in inputs.iter().enumerate() {
        let numbered = || format!("input-{number:04}");
        fs::write(into.join(name.clone().unwrap_or_else(numbered)), data)?;
    }
    Ok(())
}

fn line(Input { name, data }: &Input) -> String {
    let data = BASE64.encode(data);
    match name {
        Some(name) => format!("{name} {data}\n"),
        None => format!("{data}\n"),
    }
}

fn parse(line: &str) -> Option<Input> {
    let (name, data) = match line.split_once(' ') {
        Some((name, data)) => (Some(name.to_owned()), data),
        None => (None, line),
    };
    let data = BASE64.decode(data.as_bytes()).ok()?;
    let is_named_well = name.as_ref().is_none_or(|name| {
        let rest = name.strip_prefix("broke-");
        rest.is_some_and(|rest| !rest.is_empty() && !rest.contains(['/', '.']))
    });
    (is_named_well && !data.is_empty()).then_some(Input { name, data })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_read_as_it_was_written_and_nothing_else_is_one() {
        for name in [None, Some("broke-a-thing".to_owned())] {
            let data = vec![0, 10, 13, 32, 255];
            let input = Input { name, data };
            let text = line(&input);
            assert_eq!(parse(text.strip_suffix('\n').unwrap()), Some(input));
        }
        for wrong in [
            "",
            "AA",
            "broke-a ",
            "broke-../a AAAA",
            "other AAAA",
            "AAAA AAAA",
        ] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
