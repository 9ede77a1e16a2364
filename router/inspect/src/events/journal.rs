//! Event log on disk: one JSON object per line. When the file is full, it replaces the previous
//! one. Lines that a power cut has truncated are ignored.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tracing::{debug, warn};
use weft_host::system::spool::Spool;
use weft_model::events::Event;

/// Name of the file in the state directory.
pub const FILE: &str = "events.jsonl";
/// Name of the previous file.
pub const OLDER: &str = "events.old.jsonl";
/// Size limit of each file, in bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// Number of events in memory, about as many as the files hold.
const MAX_EVENTS: usize = 4096;

pub(super) struct Journal {
    events: VecDeque<Event>,
    next: u64,
    pub(super) spool: Arc<Spool<Vec<u8>>>,
}

struct Files {
    directory: PathBuf,
    /// File with its size. `None` while it can't be written.
    file: Option<(File, u64)>,
}

impl Journal {
    /// Opens the files of an earlier daemon.
    pub(super) fn open(directory: &Path) -> io::Result<Self> {
        let mut events = VecDeque::new();
        for name in [OLDER, FILE] {
            let bytes = fs::read(directory.join(name)).unwrap_or_default();
            let lines = bytes.split(|byte| *byte == b'\n');
            events.extend(lines.filter_map(|line| serde_json::from_slice::<Event>(line).ok()));
        }
        while events.len() > MAX_EVENTS {
            events.pop_front();
        }
        let last = events.iter().map(|event| event.seq).max();

        let mut files = Files {
            directory: directory.to_owned(),
            file: None,
        };
        let spool = Spool::start(
            directory.join(FILE),
            MAX_EVENTS,
            move |line: Vec<u8>, dropped| {
                if dropped > 0 {
                    warn!(dropped, "the disk was too slow to store all events");
                }
                if let Err(error) = files.append(&line) {
                    debug!(%error, "can't store an event on disk; it is lost when the daemon ends");
                }
            },
        )?;

        Ok(Self {
            next: last.map_or(1, |last| last + 1),
            events,
            spool: Arc::new(spool),
        })
    }

    /// Returns the events after this number, or all.
    pub(super) fn after(&self, seq: Option<u64>) -> impl Iterator<Item = &Event> {
        self.events
            .iter()
            .filter(move |event| seq.is_none_or(|seq| event.seq > seq))
    }

    /// Adds an event and assigns its number. If it can't be written, it is kept in memory only.
    pub(super) fn add(&mut self, mut event: Event) {
        event.seq = self.next;
        self.next += 1;
        let mut line = serde_json::to_vec(&event).expect("a plain struct with string keys");
        line.push(b'\n');

        self.events.push_back(event);
        if self.events.len() > MAX_EVENTS {
            self.events.pop_front();
        }
        self.spool.push(line);
    }
}

impl Files {
    fn append(&mut self, line: &[u8]) -> io::Result<()> {
        let (mut file, written) = match self.file.take() {
            Some((_, written)) if written >= MAX_FILE_BYTES => self.rotate()?,
            Some(file) => file,
            None => self.open()?,
        };

        file.write_all(line)?;
        self.file = Some((file, written + line.len() as u64));
        Ok(())
    }

    fn rotate(&self) -> io::Result<(File, u64)> {
        fs::rename(self.directory.join(FILE), self.directory.join(OLDER))?;
        self.open()
    }

    /// Opens the present file, and terminates a truncated line.
    fn open(&self) -> io::Result<(File, u64)> {
        let mut options = File::options();
        let options = options.create(true).append(true).mode(0o600);
        let mut file = options.open(self.directory.join(FILE))?;

        let length = file.metadata()?.len();
        if length > 0 {
            file.write_all(b"\n")?;
        }
        Ok((file, length))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn event(text: &str) -> Event {
        Event {
            seq: 0,
            time_ms: 5,
            node: "h1".to_owned(),
            node_id: "aaaaaaaa".to_owned(),
            event: "started".to_owned(),
            text: text.to_owned(),
            fields: BTreeMap::new(),
        }
    }

    fn store(journal: &mut Journal, text: &str) {
        journal.add(event(text));
        while !journal.spool.flush() {}
    }

    fn numbers(journal: &Journal, after: Option<u64>) -> Vec<u64> {
        journal.after(after).map(|event| event.seq).collect()
    }

    #[test]
    fn numbers_continue_after_restarts_and_truncated_lines() {
        let dir = tempfile::tempdir().unwrap();
        let mut journal = Journal::open(dir.path()).unwrap();
        store(&mut journal, "one");
        store(&mut journal, "two");
        let path = dir.path().join(FILE);
        let whole = fs::read(&path).unwrap();
        fs::write(&path, &whole[..whole.len() - 9]).unwrap();
        let mut journal = Journal::open(dir.path()).unwrap();
        assert_eq!(numbers(&journal, None), [1]);
        store(&mut journal, "three");
        let journal = Journal::open(dir.path()).unwrap();
        assert_eq!(numbers(&journal, None), [1, 2]);
        assert_eq!(numbers(&journal, Some(1)), [2]);
        assert_eq!(journal.after(Some(1)).next().unwrap().text, "three");
    }

    #[test]
    fn files_and_memory_are_limited() {
        let dir = tempfile::tempdir().unwrap();
        let mut journal = Journal::open(dir.path()).unwrap();
        let long = "x".repeat(1000);
        for _ in 0..5000 {
            store(&mut journal, &long);
        }
        assert_eq!(journal.after(None).count(), MAX_EVENTS);
        let sizes = [FILE, OLDER].map(|name| fs::metadata(dir.path().join(name)).unwrap().len());
        assert!(
            sizes.iter().all(|size| *size <= MAX_FILE_BYTES + 2000),
            "{sizes:?}"
        );
        let again = Journal::open(dir.path()).unwrap();
        assert_eq!(again.after(None).last().unwrap().seq, 5000);
    }

    #[test]
    fn events_are_kept_in_memory_if_the_disk_refuses_them() {
        let mut journal = Journal::open(Path::new("/nowhere")).unwrap();
        store(&mut journal, "one");
        assert_eq!(numbers(&journal, None), [1]);
    }
}
