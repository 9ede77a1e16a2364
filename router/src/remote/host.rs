//! A remote host: its system, its weft, and how commands run as root.

use std::collections::BTreeMap;
use std::process::Output;

use anyhow::{Context, bail};
use serde::Deserialize;
use weft_host::config::quoted;

use super::program::Program;
use super::ssh::{Connection, Ssh, last_words};

/// Path to which `weft install` copies the program.
pub(super) const PROGRAM: &str = "/usr/local/bin/weft";
/// Prints facts as `name=value`. Contains nothing that csh or fish would expand within quotes.
const FACTS: &str = concat!(
    r#"
echo "uid=$(id -u)"; echo "machine=$(uname -m)"; echo "system=$(uname -s)"
if sudo -n true 2>/dev/null; then echo sudo=free; "#,
    r#"elif command -v sudo >/dev/null; then echo sudo=asks; fi
for weft in /usr/local/bin/weft /usr/bin/weft; do
    if [ -x $weft ]; then echo "weft=$weft"; break; fi
done
"#
);
/// Installs a program from standard input, if it can be executed on the host.
const RECEIVE: &str =
    r#"mkdir -p /usr/local/bin && cat > "$0.new" && chmod 755 "$0.new" && "$0.new" --version"#;

/// How commands run as root.
enum Root {
    /// The SSH user is root.
    Itself,
    /// sudo without a password.
    Sudo,
    /// sudo with this password, followed by a line end.
    SudoWith(String),
}

pub(super) struct Host<'a> {
    pub(super) name: String,
    connection: Connection<'a>,
    root: Root,
    machine: String,
    /// Path of the installed program.
    pub(super) weft: Option<String>,
}

/// Texts of `weft doctor`'s findings by their codes.
pub(super) type DoctorWarnings = BTreeMap<String, String>;

/// The fields of `weft status --json` that are used here. All versions have them.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Status {
    pub(super) name: String,
    pub(super) cluster: String,
    pub(super) host_ip: Option<std::net::Ipv4Addr>,
    pub(super) nodes_alive: usize,
    pub(super) pid: u32,
}

impl<'a> Host<'a> {
    pub(super) fn connect(ssh: &'a Ssh, name: &str) -> anyhow::Result<Self> {
        let connection = Connection::open(ssh, name)?;
        let output = connection.run(&format!("sh -c {}", quoted(FACTS)), &[])?;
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
            (_, "asks") => {
                let prompt = format!("Password for sudo on {name}: ");
                Root::SudoWith(rpassword::prompt_password(prompt)? + "\n")
            }
            _ => bail!("weft needs root there: use another user, or install sudo"),
        };

        let host = Self {
            name: name.to_owned(),
            connection,
            root,
            machine: fact("machine").to_owned(),
            weft: facts.get("weft").map(|path| (*path).to_owned()),
        };
        host.as_root("true", &[])
            .context("can't run commands as root there")?;
        Ok(host)
    }

    /// Runs a shell command as root and returns its standard output.
    pub(super) fn as_root(&self, text: &str, input: &[u8]) -> anyhow::Result<String> {
        let output = match &self.root {
            Root::Itself => self.connection.run(text, input),
            Root::Sudo => self.connection.run(&format!("sudo -n {text}"), input),
            Root::SudoWith(password) => {
                // -k: sudo must ask for the password, or the command would read it.
                let input = [password.as_bytes(), input].concat();
                self.connection
                    .run(&format!("sudo -k -S -p '' {text}"), &input)
            }
        };
        output_of(output?)
    }

    /// Runs weft with these arguments.
    pub(super) fn weft(&self, args: &str, input: &[u8]) -> anyhow::Result<String> {
        let weft = self.weft.as_deref().unwrap_or(PROGRAM);
        self.as_root(&format!("{weft} {args}"), input)
    }

    /// Returns `None` if weft is not running.
    pub(super) fn status(&self) -> anyhow::Result<Option<Status>> {
        if self.weft.is_none() {
            return Ok(None);
        }
        match self.weft("status --json", &[]) {
            Ok(text) => Ok(Some(serde_json::from_str(&text)?)),
            Err(error) if error.to_string().contains("not running") => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether the host has been in a cluster.
    pub(super) fn has_state(&self) -> bool {
        self.as_root("test -e /var/lib/weft/identity.key", &[])
            .is_ok()
    }

    /// Installs the program with its units.
    pub(super) fn install(&mut self, program: &Program) -> anyhow::Result<()> {
        program.check(&self.machine)?;
        let receive = format!("sh -c {} {PROGRAM}", quoted(RECEIVE));
        self.as_root(&receive, &program.bytes).context(
            "this program can't run there; build a static one with packaging/deb, and pass it \
             with --program",
        )?;

        self.as_root(&format!("{PROGRAM}.new install"), &[])?;
        self.as_root(&format!("rm -f {PROGRAM}.new"), &[])?;
        self.weft = Some(PROGRAM.to_owned());
        Ok(())
    }

    /// Findings of `weft doctor`.
    pub(super) fn findings(&self) -> DoctorWarnings {
        #[derive(Deserialize)]
        struct Diagnosis {
            findings: Vec<DoctorWarning>,
        }
        #[derive(Deserialize)]
        struct DoctorWarning {
            code: String,
            text: String,
        }

        // The exit status is 1 if there are findings.
        let text = self.weft("doctor --json || true", &[]).unwrap_or_default();
        let diagnosis = serde_json::from_str::<Diagnosis>(&text);
        let findings = diagnosis.map(|diagnosis| diagnosis.findings);
        let findings = findings.unwrap_or_default().into_iter();
        findings
            .map(|finding| (finding.code, finding.text))
            .collect()
    }
}

fn output_of(output: Output) -> anyhow::Result<String> {
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr);
        bail!("{}", last_words(&why).trim_start_matches("weft: "));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
