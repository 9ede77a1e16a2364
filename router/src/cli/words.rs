//! Repairs command lines that were pasted or typed with superfluous spaces. `weft up` has no
//! positional arguments, so a word without a flag belongs to the one before it: the rest of a
//! wrapped token, or of a list with a space after its comma.

use std::ffi::OsString;

use weft_core::token::PREFIX;
use weft_host::config::typed;

/// Global flags that take a value.
const GLOBAL: [&str; 3] = ["--run-dir", "--config", "--on"];
const JOIN: &str = "--join";

/// Removes spaces, quotes and line ends from WEFT_ variables, which files of environment variables
/// may leave, and unsets empty ones.
pub(crate) fn clean_environment() {
    for (name, value) in std::env::vars_os() {
        if !name.as_encoded_bytes().starts_with(b"WEFT_") {
            continue;
        }
        let Some(text) = value.to_str() else { continue };
        let bare = typed::bare(text);
        if bare == text && !text.is_empty() {
            continue;
        }

        if bare.is_empty() {
            // SAFETY: called first, while the process has a single thread.
            unsafe { std::env::remove_var(name) };
        } else {
            // SAFETY: as above.
            unsafe { std::env::set_var(name, bare) };
        }
    }
}

/// Joins words that belong together.
pub(crate) fn join_split_words(words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut words = words.into_iter();
    let mut joined: Vec<OsString> = words.next().into_iter().collect();
    for word in words.by_ref() {
        let is_flag = word.as_encoded_bytes().starts_with(b"-");
        let is_value = joined
            .last()
            .is_some_and(|last| GLOBAL.iter().any(|flag| last == flag));
        // `weft join TOKEN`, as with Docker Swarm and kubeadm.
        if word == "join" && !is_value {
            joined.push("up".into());
            joined.extend(with_join_flag(words.collect()));
            return join_split_words(joined);
        }
        let is_up = word == "up";
        joined.push(word);
        if is_flag || is_value {
            continue;
        }
        if is_up {
            break;
        }
        // Arguments of other commands are not changed.
        joined.extend(words);
        return joined;
    }

    for word in words {
        append(&mut joined, word);
    }
    joined
}

/// Puts `--join` before the invitation. Without one, the flag lacks its value, so that the command
/// fails instead of creating a cluster.
fn with_join_flag(mut words: Vec<OsString>) -> Vec<OsString> {
    let invitation = words.iter().enumerate().position(|(at, word)| {
        let word = word.to_string_lossy();
        word == "-"
            || word.starts_with('@')
            || word.contains(PREFIX)
            || (at == 0 && !word.starts_with('-'))
    });
    words.insert(invitation.unwrap_or(words.len()), JOIN.into());
    words
}

/// Moves these commands in front of the global flags, because they define one of them differently.
pub(super) fn move_command_first(words: &mut [OsString], commands: &[&str]) {
    let command = (1..words.len()).find(|&at| {
        let is_value = GLOBAL.iter().any(|flag| words[at - 1] == *flag);
        !is_value && !words[at].as_encoded_bytes().starts_with(b"-")
    });
    if let Some(at) = command
        && commands.iter().any(|name| words[at] == *name)
    {
        words[1..=at].rotate_right(1);
    }
}

fn append(joined: &mut Vec<OsString>, word: OsString) {
    let is_flag = word.as_encoded_bytes().starts_with(b"-");
    if is_flag {
        return joined.push(word);
    }
    let Some(last) = joined.last_mut() else {
        return joined.push(word);
    };

    let before = last.to_string_lossy();
    if before.ends_with(',') {
        last.push(word);
    } else if before.contains(PREFIX) {
        last.push(" ");
        last.push(word);
    } else {
        let is_invitation = word.to_string_lossy().starts_with(PREFIX);
        if is_invitation && before != JOIN {
            joined.push(JOIN.into());
        }
        joined.push(word);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(line: &str) -> String {
        let words = line.split(' ').map(OsString::from);
        let joined = join_split_words(words).into_iter();
        let joined = joined.map(|word| word.into_string().unwrap().replace(' ', "_"));
        joined.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn separate_word_belongs_to_the_one_before_it() {
        for (typed, wanted) in [
            (
                "weft up --join weft1_ab cd ef --port 7",
                "weft up --join weft1_ab_cd_ef --port 7",
            ),
            ("weft up --join=weft1_ab cd", "weft up --join=weft1_ab_cd"),
            (
                "weft join --name x weft1_ab cd",
                "weft up --name x --join weft1_ab_cd",
            ),
            ("weft join --name x -", "weft up --name x --join -"),
            ("weft join --help", "weft up --help --join"),
            ("weft up weft1_ab cd", "weft up --join weft1_ab_cd"),
            (
                "weft --run-dir up up --advertise 192.0.2.1, 192.0.2.2 --json",
                "weft --run-dir up up --advertise 192.0.2.1,192.0.2.2 --json",
            ),
        ] {
            assert_eq!(joined(typed), wanted);
        }
    }

    #[test]
    fn other_command_lines_are_not_changed() {
        for typed in [
            "weft",
            "weft up",
            "weft up --join - --name a",
            "weft up --join @file nonsense",
            "weft run -- echo weft1_ab cd, ef",
            "weft --config x run --name up weft1_a b",
        ] {
            assert_eq!(joined(typed), typed);
        }
    }
}
