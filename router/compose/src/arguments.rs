//! Finds the parts of Compose's command line that weft needs. Compose itself checks all of it.

use std::ffi::OsString;

use weft_model::shell::quoted;

use crate::model::Model;

/// Flags before the command that take a value.
const GLOBAL_VALUES: &str = "-f --file -p --project-name --profile --env-file \
    --project-directory --workdir --ansi --progress --parallel --insecure-registry --log-level";
/// The same for `up`, `create`, `scale` and `watch`.
const UP_VALUES: &str =
    "-t --timeout --attach --no-attach --exit-code-from --pull --scale --wait-timeout";
const RUN_VALUES: &str = "-e --env -l --label -p --publish -u --user -v --volume -w --workdir \
    --cap-add --cap-drop --entrypoint --env-from-file --name --pull";
const PORT_VALUES: &str = "--index --protocol";
/// Flags before the command that take no value.
const GLOBAL_SWITCHES: &str = "--all-resources --compatibility --dry-run --no-ansi --verbose \
    -D --debug -h --help -v --version";
/// Flags of the standalone Compose that select an engine.
const ENGINE_FLAGS: [&str; 3] = ["-H", "--host", "--context"];
/// Commands that act on the existing containers of services, with their flags that take a value.
const LOCAL_COMMANDS: [(&str, &str); 15] = [
    ("attach", "--index --detach-keys"),
    ("down", "-t --timeout --rmi"),
    ("events", "--since --until"),
    ("exec", "-e --env --index -u --user -w --workdir"),
    ("images", "--format"),
    ("kill", "-s --signal"),
    ("logs", "--index --since --until -n --tail"),
    ("pause", ""),
    ("restart", "-t --timeout"),
    ("rm", ""),
    ("stats", "--format"),
    ("stop", "-t --timeout"),
    ("top", ""),
    ("unpause", ""),
    ("wait", ""),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Start(StartKind),
    /// `start`, which creates nothing.
    Resume,
    Ps,
    Port,
    Release,
    /// One of `LOCAL_COMMANDS`.
    Local,
    /// Compose alone carries it out.
    Other,
}

/// A flag with which Compose could start the project without weft.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlagError {
    #[error("weft does not know whether {0} takes a value; write it as {0}=VALUE or {0}=true")]
    Unknown(String),
    #[error("weft compose works only with this host's Docker engine; leave out {0}")]
    OtherEngine(String),
}

/// A command that may create containers and networks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartKind {
    Up,
    Create,
    Run,
    Scale,
    Watch,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Arguments {
    /// The words before the command.
    pub global: Vec<OsString>,
    /// The command and the words after it.
    pub command: Vec<OsString>,
    global_flags: Flags,
    flags: Flags,
    /// The command's words that are neither flags nor their values. Only the first for `run` and
    /// `exec`.
    pub operands: Vec<String>,
}

/// Flags in their order, each with its value if it has one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Flags(Vec<(String, Option<String>)>);

impl Flags {
    /// Reads the flags in the first word, and returns how many words they take.
    fn read(&mut self, words: &[String], with_value: &str) -> usize {
        let takes_value = |flag: &str| with_value.split_whitespace().any(|known| known == flag);
        let word = &words[0];
        let next = words.get(1).cloned();

        if word.starts_with("--") {
            return match word.split_once('=') {
                Some((flag, value)) => self.push(flag, Some(value.to_owned()), 1),
                None if takes_value(word) => self.push(word, next, 2),
                None => self.push(word, None, 1),
            };
        }

        for (at, letter) in word.char_indices().skip(1) {
            let flag = format!("-{letter}");
            let rest = &word[at + letter.len_utf8()..];
            match (takes_value(&flag), rest.strip_prefix('=')) {
                (_, Some(value)) => return self.push(&flag, Some(value.to_owned()), 1),
                (true, None) if rest.is_empty() => return self.push(&flag, next, 2),
                (true, None) => return self.push(&flag, Some(rest.to_owned()), 1),
                (false, None) => self.push(&flag, None, 1),
            };
        }
        1
    }

    fn push(&mut self, flag: &str, value: Option<String>, words: usize) -> usize {
        self.0.push((flag.to_owned(), value));
        words
    }

    fn values<'a>(&'a self, names: &'a [&str]) -> impl Iterator<Item = &'a str> {
        let named = self
            .0
            .iter()
            .filter(|(flag, _)| names.contains(&flag.as_str()));
        named.filter_map(|(_, value)| value.as_deref())
    }

    fn has(&self, names: &[&str]) -> bool {
        let mut named = self
            .0
            .iter()
            .filter(|(flag, _)| names.contains(&flag.as_str()));
        named.any(|(_, value)| value.as_deref() != Some("false"))
    }
}

fn start_kind(command: &str) -> Option<StartKind> {
    match command {
        "up" => Some(StartKind::Up),
        "create" => Some(StartKind::Create),
        "run" => Some(StartKind::Run),
        "scale" => Some(StartKind::Scale),
        "watch" => Some(StartKind::Watch),
        _ => None,
    }
}

fn local_values(command: &str) -> Option<&'static str> {
    let found = LOCAL_COMMANDS.iter().find(|(name, _)| *name == command);
    found.map(|(_, flags)| *flags)
}

fn is_flag(word: &str) -> bool {
    word.len() > 1 && word.starts_with('-')
}

impl Arguments {
    pub fn read(words: &[OsString]) -> Self {
        let texts: Vec<String> = words
            .iter()
            .map(|w| w.to_string_lossy().into_owned())
            .collect();
        let mut arguments = Self::default();

        let mut at = 0;
        while texts.get(at).is_some_and(|word| is_flag(word)) {
            at += arguments.global_flags.read(&texts[at..], GLOBAL_VALUES);
        }
        let (global, command) = words.split_at(at.min(words.len()));
        arguments.global = global.to_vec();
        arguments.command = command.to_vec();
        arguments.read_command(&texts[global.len()..]);
        arguments
    }

    fn read_command(&mut self, words: &[String]) {
        let has_program = words
            .first()
            .is_some_and(|name| name == "run" || name == "exec");
        let with_value = match words.first().map(String::as_str) {
            Some("run") => RUN_VALUES,
            Some("port") => PORT_VALUES,
            name => name.and_then(local_values).unwrap_or(UP_VALUES),
        };

        let mut at = 1;
        let mut has_flags = true;
        while let Some(word) = words.get(at) {
            if has_flags && word == "--" {
                has_flags = false;
            } else if has_flags && is_flag(word) {
                at += self.flags.read(&words[at..], with_value) - 1;
            } else {
                self.operands.push(word.clone());
                if has_program {
                    return;
                }
            }
            at += 1;
        }
    }

    pub fn check_global_flags(&self) -> Result<(), FlagError> {
        let mut words = self.command.iter().filter_map(|word| word.to_str());
        if !words.any(|word| start_kind(word).is_some()) {
            return Ok(());
        }

        let flags = &self.global_flags.0;
        if let Some((flag, _)) = flags
            .iter()
            .find(|(flag, _)| ENGINE_FLAGS.contains(&flag.as_str()))
        {
            return Err(FlagError::OtherEngine(flag.clone()));
        }
        // The word that looks like the command can be this flag's value.
        if let Some((flag, None)) = flags.last()
            && self.verb() == Verb::Other
            && !GLOBAL_SWITCHES
                .split_whitespace()
                .any(|known| known == flag)
        {
            return Err(FlagError::Unknown(flag.clone()));
        }
        Ok(())
    }

    pub fn verb(&self) -> Verb {
        let name = self.command.first().and_then(|word| word.to_str());
        let wants_help = self.has(&["-h", "--help"]) || self.global_flags.has(&["-h", "--help"]);
        match name {
            Some("release") => Verb::Release,
            _ if wants_help => Verb::Other,
            Some("start") => Verb::Resume,
            Some("ps") => Verb::Ps,
            Some("port") => Verb::Port,
            Some(name) if local_values(name).is_some() => Verb::Local,
            _ => name.and_then(start_kind).map_or(Verb::Other, Verb::Start),
        }
    }

    /// Returns the command line for a shell, without the names of other services.
    pub fn for_service(&self, service: &str) -> String {
        let is_other = |word: &OsString| {
            word != service && self.operands.iter().any(|name| word == name.as_str())
        };
        let (verb, rest) = self.command.split_at(1);
        let rest = rest.iter().filter(|word| !is_other(word));
        let words = self.global.iter().chain(verb).chain(rest);
        let words: Vec<String> = words.map(|word| quoted(&word.to_string_lossy())).collect();
        words.join(" ")
    }

    /// Whether the command has one of these flags.
    pub fn has(&self, names: &[&str]) -> bool {
        self.flags.has(names)
    }

    /// Whether the command has no flags besides these.
    pub fn has_only(&self, names: &[&str]) -> bool {
        self.flags
            .0
            .iter()
            .all(|(flag, _)| names.contains(&flag.as_str()))
    }

    pub fn values<'a>(&'a self, names: &'a [&str]) -> impl Iterator<Item = &'a str> {
        self.flags.values(names)
    }

    /// Returns the number of containers that the command line sets for a service.
    pub fn scale(&self, service: &str) -> Option<usize> {
        let operands = self.operands.iter().map(String::as_str);
        let words = self.values(&["--scale"]).chain(operands);
        let counts = words.filter_map(|word| word.strip_prefix(service)?.strip_prefix('='));
        counts.last()?.parse().ok()
    }

    /// Returns the command with further numbers of containers. They are in its flags, but not in its words.
    #[must_use]
    pub fn with_scales(&self, scales: &[(&String, usize)]) -> Self {
        let mut scaled = self.clone();
        let added = scales.iter().map(|(name, count)| format!("{name}={count}"));
        scaled
            .flags
            .0
            .extend(added.map(|value| ("--scale".to_owned(), Some(value))));
        scaled
    }

    /// Returns the flag with which `up` scales a service as this command does.
    pub fn scale_flag(&self, service: &str) -> Option<String> {
        Some(format!("--scale={service}={}", self.scale(service)?))
    }

    /// Returns the number of containers that a service is to have here.
    pub fn wanted_count(&self, model: &Model, service: &str) -> usize {
        self.scale(service)
            .unwrap_or_else(|| model.services[service].count())
    }

    /// Returns those of the command's flags that have one of these names, with their values.
    pub fn written(&self, names: &[&str]) -> Vec<String> {
        let named = self
            .flags
            .0
            .iter()
            .filter(|(flag, _)| names.contains(&flag.as_str()));
        let words = named.map(|(flag, value)| match value {
            Some(value) => format!("{flag}={value}"),
            None => flag.clone(),
        });
        words.collect()
    }

    /// Whether the command is `down -v`. `rm -v` deletes only anonymous volumes.
    pub fn deletes_volumes(&self) -> bool {
        self.command.first().is_some_and(|verb| verb == "down")
            && self.has(&["-v", "--volumes", "--volume"])
    }

    pub fn is_dry_run(&self) -> bool {
        self.has(&["--dry-run"]) || self.global_flags.has(&["--dry-run"])
    }

    /// Returns the value of the flag that replaces `stop_grace_period`.
    pub fn stop_timeout(&self) -> Option<&str> {
        self.values(&["-t", "--timeout"]).last()
    }

    pub fn files(&self) -> impl Iterator<Item = &str> {
        self.global_flags.values(&["-f", "--file"])
    }

    pub fn env_files(&self) -> impl Iterator<Item = &str> {
        self.global_flags.values(&["--env-file"])
    }

    pub fn project_directory(&self) -> Option<&str> {
        self.global_flags
            .values(&["--project-directory", "--workdir"])
            .last()
    }

    pub fn project_name(&self) -> Option<&str> {
        self.global_flags.values(&["-p", "--project-name"]).last()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(line: &str) -> Arguments {
        Arguments::read(&Vec::from_iter(line.split(' ').map(OsString::from)))
    }

    #[test]
    fn last_count_of_the_command_line_replaces_that_of_the_file() {
        let file =
            r#"{"services": {"web": {}, "web2": {"scale": 0}, "db": {"deploy": {"replicas": 2}}}}"#;
        let model = Model::parse(file.as_bytes()).unwrap();
        for (line, counts) in [
            ("up", [1, 0, 2]),
            ("up --scale web2=3 --scale=db=0", [1, 3, 0]),
            ("scale web=4 web=0", [0, 0, 2]),
        ] {
            let count = |name| read(line).wanted_count(&model, name);
            assert_eq!(["web", "web2", "db"].map(count), counts, "{line}");
        }
    }

    #[test]
    fn values_of_flags_are_not_services() {
        for (line, operands) in [
            ("up -d web worker", "web worker"),
            (
                "-p up -f a.yaml --profile=x up web -dt 5 --attach db",
                "web",
            ),
            ("-fa.yaml up -t5 --scale web=2 --pull=always -- web", "web"),
            ("run --rm -te A=b -w /srv web ls -l db", "web"),
            ("logs -t db -n 5", "db"),
            ("exec -u root db ls web", "db"),
            ("up -w web", "web"),
            ("port --index 2 web 80", "web 80"),
        ] {
            assert_eq!(read(line).operands.join(" "), operands, "{line}");
        }
        assert_eq!(
            read("up -dt 5 --build web").written(&["-t", "--build"]),
            ["-t=5", "--build"]
        );
        assert_eq!(read("-pshop up").project_name(), Some("shop"));
    }

    #[test]
    fn flags_of_the_container_s_command_are_not_compose_s() {
        assert_eq!(
            read("run web ls --help").verb(),
            Verb::Start(StartKind::Run)
        );
        assert_eq!(read("run --help web").verb(), Verb::Other);
        assert!(!read("up --no-deps=false").has(&["--no-deps"]));
    }

    #[test]
    fn no_flag_hides_a_start() {
        for line in ["--new x up", "--new x -p shop run web", "--context=far up"] {
            assert!(read(line).check_global_flags().is_err(), "{line}");
        }
        for line in ["--workdir x up", "--new up", "--new=x up"] {
            assert_eq!(read(line).check_global_flags(), Ok(()));
            assert_eq!(read(line).verb(), Verb::Start(StartKind::Up));
        }
    }

    proptest! {
        #[test]
        fn no_word_is_lost(words in prop::collection::vec("[-=ftpä]{0,4}|up|run", 0..8)) {
            let words = Vec::from_iter(words.into_iter().map(OsString::from));
            let read = Arguments::read(&words);
            prop_assert_eq!([read.global, read.command].concat(), words);
        }
    }
}
