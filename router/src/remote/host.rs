//! A host to manage: its system, its weft, and how commands run as root.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::process::Output;

use anyhow::{Context, bail};
use serde::Deserialize;
use weft_daemon::service::{FLAGS, FlagsFile};
use weft_host::config::DEFAULT_STATE_DIR;
use weft_model::command;
use weft_model::control::{self, Readiness};
use weft_model::shell::quoted;

use super::copies::Copies;
use super::program::Program;
use super::shell::{Shell, Variables};
use super::ssh::{Connection, Ssh, last_words};

/// Paths of an installed program, in the order in which they are tried.
pub(crate) const PROGRAMS: &str = "/usr/local/bin/weft /usr/bin/weft /opt/bin/weft";
/// Prefixes for an installation. The second one is for hosts with a read-only /usr.
const PREFIXES: [&str; 2] = ["/usr/local", "/opt"];
/// Prints facts as `name=value`. Its arguments are [`PROGRAMS`]. Contains nothing that csh or fish
/// would expand within quotes.
const FACTS: &str = concat!(
    r#"echo "uid=$(id -u)"; echo "machine=$(uname -m)"; echo "system=$(uname -s)"; "#,
    r#"echo "ssh=$SSH_CONNECTION"; "#,
    // sudo waits for DNS if the hostname is missing in /etc/hosts.
    r#"if [ "$(id -u)" = 0 ]; then :; "#,
    "elif sudo -n env true 2>/dev/null; then echo sudo=free; ",
    "elif command -v sudo >/dev/null; then echo sudo=asks; fi; ",
    r#"for weft in "$@" "$(command -v weft)"; do "#,
    r#"if [ -x "$weft" ]; then echo "weft=$weft"; break; fi; done"#
);
/// Writes a program from standard input.
const RECEIVE: &str = r#"cat > "$0" && chmod 755 "$0""#;
const PREPARE_DIRECTORY: &str = r#"umask 022; mkdir -p "$0" && test -w "$0""#;

/// How commands run as root.
enum Root {
    /// The SSH user is root.
    Itself,
    /// sudo without a password.
    Sudo,
    /// sudo, which asks for the password on the host's terminal.
    SudoAsks,
    /// sudo with this password, followed by a line end.
    SudoWith(String),
}

pub(crate) struct Host<'a> {
    pub(crate) name: String,
    pub(super) shell: Shell<'a>,
    root: Root,
    /// Processor, as `uname -m` names it.
    pub(super) machine: String,
    /// The host's own address in the SSH connection.
    pub(super) login_address: Option<IpAddr>,
    /// Notes of weft on the host that the user has seen.
    notes: RefCell<BTreeSet<String>>,
    /// Path of the installed program.
    pub(super) weft: Option<String>,
    /// Prefix that the user has named.
    given_prefix: Option<String>,
}

/// Texts of `weft doctor`'s findings by their codes.
pub(super) type DoctorWarnings = BTreeMap<String, String>;

/// The parts of `weft status --json` that are used here.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Status {
    /// Short id.
    pub(super) node: String,
    pub(super) name: String,
    pub(super) cluster: String,
    pub(super) port: u16,
    pub(super) host_ip: Option<std::net::Ipv4Addr>,
    pub(super) nodes_alive: usize,
    #[serde(default)]
    pub(super) nodes: usize,
    pub(super) pid: u32,
    #[serde(default)]
    pub(super) version: String,
    #[serde(default)]
    pub(super) held_back_by: Vec<weft_model::Label>,
    #[serde(default)]
    pub(super) too_old: Vec<String>,
    #[serde(default)]
    pub(super) converted: bool,
    /// The daemon's explanation if its cluster no longer accepts it.
    #[serde(skip)]
    pub(super) exclusion: Option<String>,
}

impl Status {
    /// Accepts the output of every version.
    fn parse(json: &str) -> anyhow::Result<Self> {
        // A version whose whole status is unreadable here must still be able to upgrade.
        let whole = serde_json::from_str::<control::Status>(json).ok();
        let exclusion = whole.as_ref().and_then(control::Status::exclusion);

        Ok(Self {
            exclusion: exclusion.map(|warning| warning.text.clone()),
            ..serde_json::from_str(json)?
        })
    }
}

impl<'a> Host<'a> {
    pub(crate) fn connect(ssh: &'a Ssh, name: &str) -> anyhow::Result<Self> {
        let mut host = Self::examine(ssh, name)?;
        host.ask_for_password()?;
        Ok(host)
    }

    pub(super) fn examine(ssh: &'a Ssh, name: &str) -> anyhow::Result<Self> {
        Self::with_shell(Shell::Remote(Connection::open(ssh, name)?), name)
    }

    /// Returns the host on which this program runs.
    pub(super) fn local(variables: Variables) -> anyhow::Result<Self> {
        Self::with_shell(Shell::Local(variables), "localhost")
    }

    fn with_shell(shell: Shell<'a>, name: &str) -> anyhow::Result<Self> {
        let output = shell.run(&format!("sh -c {} sh {PROGRAMS}", quoted(FACTS)), &[])?;
        let output = output_of(output).context("can't examine the host")?;
        let facts: BTreeMap<&str, &str> =
            output.lines().filter_map(|l| l.split_once('=')).collect();
        let fact = |name| facts.get(name).copied().unwrap_or_default();
        if fact("system") != "Linux" {
            bail!("weft needs Linux, but the host runs {}", fact("system"));
        }

        let root = match (fact("uid"), fact("sudo")) {
            ("0", _) => Root::Itself,
            (_, "free") => Root::Sudo,
            (_, "asks") => Root::SudoAsks,
            _ => bail!("weft needs root there: use another user, or install sudo"),
        };

        Ok(Self {
            notes: RefCell::default(),
            name: name.to_owned(),
            shell,
            given_prefix: None,
            root,
            machine: fact("machine").to_owned(),
            // ssh(1): the client's address and port, then the server's.
            login_address: fact("ssh").split(' ').nth(2).and_then(|ip| ip.parse().ok()),
            weft: facts.get("weft").map(|path| (*path).to_owned()),
        })
    }

    /// Asks the user for sudo's password if the host needs one, and checks it.
    pub(super) fn ask_for_password(&mut self) -> anyhow::Result<()> {
        if !matches!(self.root, Root::SudoAsks) {
            return Ok(());
        }

        let prompt = format!("Password for sudo on {}: ", self.name);
        let password = match rpassword::prompt_password(prompt) {
            Err(error) if error.raw_os_error() == Some(libc::ENXIO) => bail!(
                "sudo needs a password there, and weft has no terminal to ask for it: use a \
                 terminal, log in as root, or allow sudo without a password"
            ),
            typed => typed.context("can't read the password for sudo")?,
        };
        self.root = Root::SudoWith(password + "\n");
        self.as_root("true", &[])
            .context("can't run commands as root there")?;
        Ok(())
    }

    /// Returns the shell text that precedes a command for root, and the text before its input.
    ///
    /// sudo must ask for the password, or the command would read it. So `-k` ignores an earlier
    /// authentication, and `env` gives all commands the rule of sudoers that [`FACTS`] has tried.
    pub(super) fn sudo(&self) -> (&str, &str) {
        match &self.root {
            Root::Itself => ("", ""),
            Root::Sudo => ("sudo -n env ", ""),
            Root::SudoAsks => ("sudo env ", ""),
            Root::SudoWith(password) => ("sudo -k -S -p '' env ", password),
        }
    }

    /// Runs a shell command as root and returns its standard output. Shows each of weft's notes
    /// once.
    pub(super) fn as_root(&self, text: &str, input: &[u8]) -> anyhow::Result<String> {
        let (sudo, password) = self.sudo();
        let output = self.shell.run(
            &format!("{sudo}{text}"),
            &[password.as_bytes(), input].concat(),
        )?;

        let errors = String::from_utf8_lossy(&output.stderr);
        for note in errors
            .lines()
            .filter_map(|line| line.strip_prefix("weft: note: "))
        {
            if self.notes.borrow_mut().insert(note.to_owned()) {
                super::report(
                    &self.name,
                    &note.replace(": weft ", " (on that host): weft "),
                );
            }
        }
        output_of(output)
    }

    /// Returns the path of the installed program, or says how to install it.
    pub(super) fn program(&self) -> anyhow::Result<&str> {
        self.weft.as_deref().with_context(|| {
            format!(
                "weft is not installed there; to install it: {}",
                command!("weft up --on {}", self.name)
            )
        })
    }

    /// Whether weft is installed.
    pub(crate) fn has_weft(&self) -> bool {
        self.weft.is_some()
    }

    /// Runs weft with these arguments.
    pub(crate) fn weft(&self, args: &str, input: &[u8]) -> anyhow::Result<String> {
        self.weft_with("", args, input)
    }

    /// The same with an environment variable, as `NAME=VALUE`, unless that is empty.
    pub(super) fn weft_with(
        &self,
        variable: &str,
        args: &str,
        input: &[u8],
    ) -> anyhow::Result<String> {
        let env = match variable {
            "" => String::new(),
            _ => format!("env {} ", quoted(variable)),
        };
        let weft = self
            .weft
            .as_deref()
            .context("weft is not installed there")?;
        self.as_root(&format!("{env}{} {args}", quoted(weft)), input)
    }

    /// Returns `None` if weft is not running.
    pub(super) fn status(&self) -> anyhow::Result<Option<Status>> {
        if self.weft.is_none() {
            return Ok(None);
        }
        let error = match self.weft("status --json", &[]) {
            Ok(text) => return Status::parse(&text).map(Some),
            Err(error) => error,
        };

        let readiness = self.weft("ready --json || true", &[])?;
        let is_stopped = serde_json::from_str::<Readiness>(&readiness)
            .is_ok_and(|readiness| readiness.code.as_deref() == Some("not-running"));
        if is_stopped { Ok(None) } else { Err(error) }
    }

    /// Returns the arguments that start a daemon like the last one. `weft up` alone would drop its
    /// flags.
    pub(super) fn up_as_before(&self) -> String {
        let file = self.as_root(&format!("cat {DEFAULT_STATE_DIR}/{FLAGS}"), &[]);
        let flags = FlagsFile::parse(file.unwrap_or_default().as_bytes()).into_last();

        let mut args = vec!["up".to_owned()];
        args.extend(flags.flags());
        args.join(" ")
    }

    /// Returns the prefix of a program that `weft install` has installed.
    pub(super) fn prefix(&self) -> Option<&str> {
        let installed = self.weft.as_deref()?.strip_suffix("/bin/weft")?;
        let mut known = self.given_prefix.as_deref().into_iter().chain(PREFIXES);
        known.find(|prefix| *prefix == installed)
    }

    /// Selects the program that `weft install --prefix` has installed.
    pub(super) fn select_prefix(&mut self, prefix: &str) -> anyhow::Result<()> {
        let prefix = format!("/{}", prefix.trim_matches('/'));
        let path = format!("{prefix}/bin/weft");
        if self
            .as_root(&format!("test -x {}", quoted(&path)), &[])
            .is_err()
        {
            bail!("{}: there is no program {path}; check --prefix", self.name);
        }

        self.weft = Some(path);
        self.given_prefix = Some(prefix);
        Ok(())
    }

    fn writable_prefix(&self) -> anyhow::Result<&'static str> {
        for prefix in PREFIXES {
            let prepare = format!("sh -c {} {prefix}/bin", quoted(PREPARE_DIRECTORY));
            if self.as_root(&prepare, &[]).is_ok() {
                return Ok(prefix);
            }
        }
        bail!(
            "can't write to /usr/local/bin or /opt/bin; copy weft to the host, and run there: \
             weft install --prefix DIR"
        )
    }

    /// Whether the installed program has the version of this one, or an unknown one.
    pub(super) fn has_this_version(&self) -> bool {
        let printed = self.weft("--version", &[]);
        printed.map_or(true, |text| {
            text.split_whitespace()
                .any(|word| word == env!("CARGO_PKG_VERSION"))
        })
    }

    /// Whether the host has been in a cluster.
    pub(super) fn has_state(&self) -> bool {
        self.as_root(&format!("test -e {DEFAULT_STATE_DIR}/identity.key"), &[])
            .is_ok()
    }

    /// Installs the program with its units.
    pub(super) fn install(&mut self, program: &Program) -> anyhow::Result<()> {
        program.check(&self.machine)?;
        let prefix = self.prefix().map_or_else(|| self.writable_prefix(), Ok)?;
        let path = format!("{prefix}/bin/weft");
        let received = Copies::of(&path).partial;

        let outcome = self.install_through(&received, program, prefix);
        outcome.and(self.remove(&received))?;
        self.weft = Some(path);
        Ok(())
    }

    /// Copies the program to the file `received`, and lets it install itself from there.
    fn install_through(
        &self,
        received: &str,
        program: &Program,
        prefix: &str,
    ) -> anyhow::Result<()> {
        let new = quoted(received);
        let receive = format!("sh -c {} {new}", quoted(RECEIVE));
        self.as_root(&receive, &program.bytes)
            .context("can't copy the program")?;
        self.as_root(&format!("{new} --version"), &[]).context(
            "this program can't run there; build a static one with packaging/deb, and pass it \
             with --program",
        )?;

        self.as_root(&install_command(received, prefix), &[])
            .map(drop)
    }

    /// Lets the installed program write its own units and other files, unless a package has them.
    pub(super) fn complete_installation(&self) {
        if let Some((weft, prefix)) = self.weft.as_deref().zip(self.prefix())
            && let Err(error) = self.as_root(&install_command(weft, prefix), &[])
        {
            let text = format!("warning: can't install the service's files: {error:#}");
            super::report(&self.name, &text);
        }
    }

    /// Removes a file if it exists.
    pub(super) fn remove(&self, path: &str) -> anyhow::Result<()> {
        self.as_root(&format!("rm -f {}", quoted(path)), &[])
            .map(drop)
    }

    pub(super) fn diagnosis(&self) -> Diagnosis {
        // The exit status is 1 if there are findings.
        Diagnosis::parse(&self.weft("doctor --json || true", &[]).unwrap_or_default())
    }

    pub(super) fn findings(&self) -> DoctorWarnings {
        self.diagnosis().findings
    }
}

/// Returns the command with which a program on a host installs itself.
pub(super) fn install_command(program: &str, prefix: &str) -> String {
    format!("{} install --prefix {}", quoted(program), quoted(prefix))
}

/// The parts of `weft doctor --json` that are used here.
pub(super) struct Diagnosis {
    pub(super) findings: DoctorWarnings,
    pub(super) addresses: Vec<SocketAddr>,
}

impl Diagnosis {
    /// The lack of a diagnosis is itself a finding.
    fn parse(output: &str) -> Self {
        #[derive(Deserialize)]
        struct Printed {
            findings: Vec<DoctorWarning>,
            #[serde(default)]
            notes: Vec<DoctorWarning>,
            #[serde(default)]
            addresses: Vec<SocketAddr>,
        }
        #[derive(Deserialize)]
        struct DoctorWarning {
            code: String,
            text: String,
            #[serde(default)]
            fields: BTreeMap<String, String>,
        }

        let Ok(Printed {
            mut findings,
            notes,
            addresses,
        }) = serde_json::from_str(output)
        else {
            let text = "the host's health is unknown, because `weft doctor` fails there";
            return Self {
                findings: DoctorWarnings::from([("no-answer".to_owned(), text.to_owned())]),
                addresses: Vec::new(),
            };
        };
        // A closed port may be intended, but not if another version closes it. For IPv6, 0.7.0 has
        // this note about incoming traffic too.
        let is_closure = |note: &DoctorWarning| {
            note.code == "published-port-dropped"
                && note.fields.get("is_v6").is_some_and(|is| is == "false")
        };
        findings.extend(notes.into_iter().filter(is_closure));

        let mut by_code = DoctorWarnings::new();
        for DoctorWarning { code, text, .. } in findings {
            let all = by_code.entry(code).or_default();
            all.extend((!all.is_empty()).then_some('\n'));
            all.push_str(&text);
        }
        Self {
            findings: by_code,
            addresses,
        }
    }
}

fn output_of(output: Output) -> anyhow::Result<String> {
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr);
        if why.trim().is_empty() {
            bail!("the command failed without a message ({})", output.status);
        }
        bail!("{}", last_words(&why).trim_start_matches("weft: "));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_without_a_diagnosis_is_not_healthy() {
        let findings_in = |output| Diagnosis::parse(output).findings;
        assert!(findings_in(r#"{"findings": []}"#).is_empty());
        for output in ["", r#"{"findings": ["#, r#"{"error": "failed"}"#] {
            assert!(findings_in(output).contains_key("no-answer"), "{output}");
        }
    }
}
