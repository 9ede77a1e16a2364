//! Standard output. A command finishes its work although its output can't be written, and then
//! fails. A closed pipe (`weft ps | head`) is no failure.

use std::io::{self, Write};
use std::sync::OnceLock;

/// The first error of a write.
static ERROR: OnceLock<io::Error> = OnceLock::new();

pub(crate) fn line(text: &str) {
    if let Err(error) = writeln!(io::stdout().lock(), "{text}") {
        record_error(error);
    }
}

/// Writer for binary output. Like [`line()`], it records an error instead of returning it.
pub(crate) struct Stdout;

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        io::stdout().write_all(bytes).unwrap_or_else(record_error);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush().unwrap_or_else(record_error);
        Ok(())
    }
}

pub(crate) fn record_error(error: io::Error) {
    let _ = ERROR.set(error);
}

/// Whether output was lost, also to a closed pipe. Commands that print for ever end then.
pub(crate) fn is_lost() -> bool {
    ERROR.get().is_some()
}

/// Returns the error that makes the command fail.
pub(crate) fn failure() -> Option<&'static io::Error> {
    if let Err(error) = io::stdout().flush() {
        record_error(error);
    }
    ERROR
        .get()
        .filter(|error| error.kind() != io::ErrorKind::BrokenPipe)
}
