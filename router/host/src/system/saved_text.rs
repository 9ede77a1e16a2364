//! Reads text files: UTF-8, or UTF-16 with a byte-order mark, and with the line ends of any system.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, bail};

/// Limit for the size of a file, in bytes.
const MAX: u64 = 256 * 1024;

/// Replaces invalid bytes.
pub(crate) const UNREADABLE: char = char::REPLACEMENT_CHARACTER;

/// Reads a file. Errors name it.
pub fn read(path: &Path) -> anyhow::Result<String> {
    File::open(path)
        .map_err(anyhow::Error::from)
        .and_then(read_from)
        .with_context(|| format!("can't read {}", path.display()))
}

/// Reads all text from a stream.
pub fn read_from(from: impl Read) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    from.take(MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX {
        bail!("larger than {} KiB", MAX / 1024);
    }
    decode(&bytes)
}

fn decode(bytes: &[u8]) -> anyhow::Result<String> {
    // A byte-order mark overrides the encoding.
    let (text, ..) = encoding_rs::UTF_8.decode(bytes);
    if text.contains('\0') {
        bail!("contains null bytes; if it is text, save it as UTF-8");
    }

    // DOS's end-of-file character.
    let text = text.trim_end_matches('\x1a');
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name = \"db-1\"\n# höher\n";

    fn in_utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn text_of_every_system_reads_the_same() {
        let dos = TEXT.replace('\n', "\r\n");
        for saved in [
            TEXT.as_bytes().to_vec(),
            dos.as_bytes().to_vec(),
            TEXT.replace('\n', "\r").into_bytes(),
            format!("\u{feff}{dos}\x1a").into_bytes(),
            in_utf16(&format!("\u{feff}{dos}"), u16::to_le_bytes),
            in_utf16(&format!("\u{feff}{TEXT}"), u16::to_be_bytes),
        ] {
            assert_eq!(decode(&saved).unwrap(), TEXT, "{saved:?}");
        }
        assert_eq!(decode(b"").unwrap(), "");
        assert_eq!(decode(b"h\xf6her").unwrap(), "h\u{fffd}her");
    }

    #[test]
    fn binary_and_oversized_files_are_rejected() {
        assert!(decode(b"\x7fELF\x02\x01\x01\0\0").is_err());
        let unmarked = decode(&in_utf16(TEXT, u16::to_le_bytes)).unwrap_err();
        assert!(unmarked.to_string().contains("save it as UTF-8"));
        let endless = read_from(std::io::repeat(b'a')).unwrap_err().to_string();
        assert!(endless.contains("256 KiB"), "{endless}");
        let missing = read(Path::new("/nonexistent/x")).unwrap_err();
        assert!(format!("{missing:#}").contains("/nonexistent/x"));
    }
}
