//! Decides how far an earlier command got with a change of program.

/// The digests of a host's programs. That of a missing or unreadable one is `None`.
#[derive(Debug)]
pub(super) struct Digests {
    pub(super) installed: Option<String>,
    pub(super) running: Option<String>,
    /// The copy of the working program, which exists only while a change is under way.
    pub(super) saved: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    NotBegun,
    /// The working program is saved, and still runs.
    Saved,
    /// The wanted program runs, but has not passed its checks.
    Unchecked,
    Done,
}

impl Digests {
    /// `wanted` is the digest of the program to install.
    pub(super) fn progress(&self, wanted: &str) -> Progress {
        let is_installed = self.installed.as_deref() == Some(wanted);
        let is_running = self.running.as_deref() == Some(wanted);

        match self.saved {
            None if is_installed && is_running => Progress::Done,
            None => Progress::NotBegun,
            // The copy is left from a change to another program.
            Some(_) if !is_installed && !is_running => Progress::NotBegun,
            Some(_) if self.saved == self.running => Progress::Saved,
            Some(_) => Progress::Unchecked,
        }
    }

    /// Whether the change has replaced nothing, or was undone completely.
    pub(super) fn is_unchanged(&self) -> bool {
        let is_installed = self.saved.is_some() && self.saved == self.installed;
        // After an interrupted restoration, the failed program still runs.
        is_installed && (self.running.is_none() || self.running == self.saved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `names` are the installed, the running and the saved program, with `-` for none.
    fn digests(names: &str) -> Digests {
        let mut names = names
            .split(' ')
            .map(|name| (name != "-").then(|| name.to_owned()));
        Digests {
            installed: names.next().unwrap(),
            running: names.next().unwrap(),
            saved: names.next().unwrap(),
        }
    }

    #[test]
    fn repeated_upgrade_continues_at_each_point() {
        let cases = [
            ("old old -", Progress::NotBegun),
            ("old old old", Progress::NotBegun),
            ("new old old", Progress::Saved),
            ("new new old", Progress::Unchecked),
            ("new - old", Progress::Unchecked),
            ("old new old", Progress::Unchecked),
            ("new new -", Progress::Done),
            ("new old -", Progress::NotBegun),
            ("other other old", Progress::NotBegun),
            ("- - -", Progress::NotBegun),
        ];
        for (names, expected) in cases {
            assert_eq!(digests(names).progress("new"), expected, "{names}");
        }
    }

    #[test]
    fn saved_program_is_kept_unless_it_is_still_in_use() {
        for names in ["old old old", "old - old"] {
            assert!(digests(names).is_unchanged(), "{names}");
        }
        for names in ["new old old", "new new old", "old new old", "- - -"] {
            assert!(!digests(names).is_unchanged(), "{names}");
        }
    }
}
