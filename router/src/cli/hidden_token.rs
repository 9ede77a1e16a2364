//! Keeps invitations out of the process list, where every user of the host could read them while
//! the host joins.

use std::ffi::OsString;
use std::fs::File;
use std::io::{Seek, Write};
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::sys::memfd::{MFdFlags, memfd_create};

use super::words;

/// Replaces this process by one that reads the invitation from standard input. Continues if that
/// fails, or if `source` names a file or standard input already.
pub(super) fn hide(source: &str) {
    let mut argv = words::join_split_words(std::env::args_os());
    if !replace(&mut argv, source) {
        return;
    }

    let Ok(program) = std::env::current_exe() else {
        return;
    };
    let Ok(token) = in_memory(source) else {
        return;
    };

    // Returns only with an error: then the invitation is used as it was given.
    let _ = Command::new(program)
        .arg0(&argv[0])
        .args(&argv[1..])
        .stdin(token)
        .exec();
}

/// Replaces the invitation in a command line by `-`. Returns false if it has none.
fn replace(argv: &mut [OsString], source: &str) -> bool {
    if !source.contains(weft_core::token::PREFIX) {
        return false;
    }

    let alone = OsString::from(source);
    let joined = OsString::from(format!("--join={source}"));
    for word in &mut *argv {
        if *word == alone {
            *word = "-".into();
            return true;
        }
        if *word == joined {
            *word = "--join=-".into();
            return true;
        }
    }
    false
}

fn in_memory(text: &str) -> std::io::Result<File> {
    let mut file = File::from(memfd_create("invitation", MFdFlags::MFD_CLOEXEC)?);
    file.write_all(text.as_bytes())?;
    file.rewind()?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_invitation_on_the_command_line_is_replaced() {
        let replaced = |argv: &[&str], source: &str| {
            let mut argv: Vec<OsString> = argv.iter().map(OsString::from).collect();
            replace(&mut argv, source).then(|| argv.join("".as_ref()))
        };
        let up = ["weft", "up", "--join", "weft1_abc", "--name", "b"];
        assert_eq!(replaced(&up, "weft1_abc").unwrap(), "weftup--join---nameb");
        let up = ["weft", "up", "--join=weft1_abc"];
        assert_eq!(replaced(&up, "weft1_abc").unwrap(), "weftup--join=-");
        assert_eq!(
            replaced(&["weft", "up", "--join", "@token"], "@token"),
            None
        );
        assert_eq!(replaced(&["weft", "up", "--join", "-"], "-"), None);
    }
}
