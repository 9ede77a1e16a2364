//! `weft install`: installs this program with its units, completions and manual pages, on this host
//! or in a directory for a package.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};
use clap::{Args, CommandFactory};
use clap_complete::Shell;
use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use weft_daemon::service::{self, openrc, systemd};
use weft_host::config::{DEFAULT_RUN_DIR, DEFAULT_STATE_DIR};
use weft_host::system::whole_file;
use weft_model::command;

use crate::cli::{Cli, help};
use crate::remote::Copies;
use crate::show;

/// systemd units.
const UNITS: [(&str, &str); 3] = [
    (
        systemd::NAME,
        include_str!("../../../examples/weft.service"),
    ),
    (
        systemd::DOCKER_SOCKET,
        include_str!("../../../examples/weft-docker.socket"),
    ),
    (
        systemd::DOCKER_SERVICE,
        include_str!("../../../examples/weft-docker.service"),
    ),
];
/// Examples that the docs mention, by their path below `examples`.
const EXAMPLES: [(&str, &str); 18] = [
    (
        "ansible/weft.yml",
        include_str!("../../../examples/ansible/weft.yml"),
    ),
    (
        "cloud-init.yaml",
        include_str!("../../../examples/cloud-init.yaml"),
    ),
    (
        "cluster.toml",
        include_str!("../../../examples/cluster.toml"),
    ),
    ("bird.conf", include_str!("../../../examples/bird.conf")),
    (
        "cni/10-weft.conflist",
        include_str!("../../../examples/cni/10-weft.conflist"),
    ),
    (
        "compose/database/compose.yaml",
        include_str!("../../../examples/compose/database/compose.yaml"),
    ),
    (
        "compose/web/compose.yaml",
        include_str!("../../../examples/compose/web/compose.yaml"),
    ),
    (
        "grafana-dashboard.json",
        include_str!("../../../examples/grafana-dashboard.json"),
    ),
    (
        "prometheus-alerts.yml",
        include_str!("../../../examples/prometheus-alerts.yml"),
    ),
    (
        "quadlet/web.container",
        include_str!("../../../examples/quadlet/web.container"),
    ),
    (
        "quadlet/weft.network",
        include_str!("../../../examples/quadlet/weft.network"),
    ),
    (
        "keepalived/keepalived.conf",
        include_str!("../../../examples/keepalived/keepalived.conf"),
    ),
    (
        "kubernetes/weft.yaml",
        include_str!("../../../examples/kubernetes/weft.yaml"),
    ),
    (
        "nomad/shop.nomad.hcl",
        include_str!("../../../examples/nomad/shop.nomad.hcl"),
    ),
    (
        "traefik/app/compose.yaml",
        include_str!("../../../examples/traefik/app/compose.yaml"),
    ),
    (
        "traefik/compose.yaml",
        include_str!("../../../examples/traefik/compose.yaml"),
    ),
    ("weft.cil", include_str!("../../../examples/weft.cil")),
    ("weft.toml", include_str!("../../../examples/weft.toml")),
];
const UNITS_BELOW_PREFIX: &str = "lib/systemd/system";
const DOCUMENTATION: &str = "share/doc/weft";
/// Files that tell Docker the socket of its driver while no daemon runs.
const PACKAGED_DOCKER_SPEC: &str = "/usr/lib/docker/plugins/weft.spec";
const LOCAL_DOCKER_SPEC: &str = "/etc/docker/plugins/weft.spec";
const DOCKER_SPEC_TEXT: &[u8] = b"unix:///run/weft-docker.sock\n";
const OPENRC_SCRIPT: &str = include_str!("../../../examples/weft.openrc");
/// Path of the program in the units, which is replaced by the real one.
const PROGRAM: &str = "/usr/local/bin/weft";
/// Internal commands that are plugins of container runtimes.
pub(crate) const CNI_PLUGIN: &str = "cni-plugin";
pub(crate) const PODMAN_DRIVER: &str = "podman-driver";
/// Directories in which runtimes look for plugins.
const PLUGINS: [(&str, &str); 2] = [
    (CNI_PLUGIN, "lib/cni/weft-cni"),
    (PODMAN_DRIVER, "lib/netavark/weft"),
];
/// Commands that install the package `nftables` without questions.
const PACKAGE_MANAGERS: [(&str, &str); 5] = [
    (
        "apt-get",
        "apt-get update -q && DEBIAN_FRONTEND=noninteractive apt-get install -qy nftables",
    ),
    ("dnf", "dnf install -qy nftables"),
    (
        "zypper",
        "zypper --quiet --non-interactive install nftables",
    ),
    ("apk", "apk add --quiet nftables"),
    ("pacman", "pacman -S --noconfirm --needed nftables"),
];

#[derive(Debug, Args)]
#[command(after_help = "\
Copies this program to /usr/local/bin, and installs its service unit, shell completions and
manual pages. With systemd or OpenRC, weft then starts at each boot if this host is in a cluster.
The package nftables is installed if it is missing.

Examples:
  sudo ~/.cargo/bin/weft install      after cargo install
  sudo weft install --remove          after weft reset: removes everything")]
pub(crate) struct InstallArgs {
    /// Remove all installed files
    #[arg(long)]
    remove: bool,
    /// Directory for the program and its files [default: /usr/local, or /opt if that is read-only]
    #[arg(long, value_name = "DIR")]
    prefix: Option<PathBuf>,
    /// Install to this directory for a package, and change nothing on this host
    #[arg(long, value_name = "DIR", conflicts_with = "remove")]
    root: Option<PathBuf>,
}

impl InstallArgs {
    /// Whether files are only copied for a package.
    pub(crate) fn is_for_a_package(&self) -> bool {
        self.root.is_some()
    }
}

struct InstallFile {
    path: PathBuf,
    bytes: Vec<u8>,
    mode: u32,
}

impl InstallFile {
    fn data(path: PathBuf, bytes: impl Into<Vec<u8>>) -> Self {
        Self {
            path,
            bytes: bytes.into(),
            mode: 0o644,
        }
    }

    fn executable(path: PathBuf, bytes: impl Into<Vec<u8>>) -> Self {
        Self {
            mode: 0o755,
            ..Self::data(path, bytes)
        }
    }
}

pub(crate) fn run(args: &InstallArgs) -> anyhow::Result<()> {
    let prefix = match &args.prefix {
        Some(prefix) => Path::new("/").join(prefix),
        None if args.root.is_none() && is_read_only(Path::new(PROGRAM)) => "/opt".into(),
        None => "/usr/local".into(),
    };
    if args.remove {
        return remove(&prefix);
    }

    let root = args.root.as_deref().unwrap_or(Path::new("/"));
    let files = files(&prefix)?;
    if args.root.is_none()
        && let Some(file) = files.iter().find(|file| is_read_only(&file.path))
    {
        let advice = match file.path.starts_with(&prefix) {
            true => "choose another directory with --prefix",
            false => {
                "add weft to the system's own configuration, with the files of: weft install \
                 --root DIR"
            }
        };
        bail!(
            "{} is on a read-only file system; {advice}",
            file.path.display()
        );
    }

    if args.root.is_none() {
        Copies::of(&installed(&prefix)).keep_way_back(Path::new("/proc/self/exe"))?;
    }
    for InstallFile { path, bytes, mode } in files {
        let path = root.join(path.strip_prefix("/").unwrap_or(&path));
        let directory = path.parent().unwrap_or(root);
        whole_file::create_readable_directory(directory)
            .with_context(|| format!("can't create {}", directory.display()))?;
        whole_file::replace(&path, &bytes, mode)?;
    }
    if args.root.is_some() {
        return Ok(());
    }
    show::line(&format!("installed weft in {}/bin", prefix.display()));
    note_search_path(&prefix);
    add_nftables()?;

    if openrc::runs_here() {
        let script = OPENRC_SCRIPT.replace(PROGRAM, &installed(&prefix));
        whole_file::replace(Path::new(openrc::SCRIPT), script.as_bytes(), 0o755)?;
    }
    match service::install() {
        Ok(()) => show::line(
            "weft starts at each boot if this host is in a cluster; if it is not yet: \
             weft up [--join TOKEN]",
        ),
        Err(error) => show::line(&format!(
            "weft does not start at boot automatically: {error:#}"
        )),
    }
    Ok(())
}

/// Removes weft's networks from Docker, and names the containers that lose one.
pub(super) fn forget_networks() -> anyhow::Result<()> {
    weft_docker::forget_networks(|weft_docker::Disconnected { network, container }| {
        // The next daemon restores the interface, until it finds that Docker has dropped it.
        eprintln!(
            "weft: note: disconnected {container}; if you install weft again, wait half a minute \
             after its start, and run: {}",
            command!("docker network connect {} {}", network, container)
        );
    })
}

fn remove(prefix: &Path) -> anyhow::Result<()> {
    let this_program = std::env::current_exe().unwrap_or_default();
    let is_on_host = this_program.ends_with("bin/weft") || service::is_enabled();
    let is_in_prefix =
        Path::new(&installed(prefix)).exists() || prefix.join(DOCUMENTATION).exists();
    if is_on_host && !is_in_prefix {
        bail!(
            "weft is not installed in {}; pass the --prefix of its installation, or remove its \
             package",
            prefix.display()
        );
    }
    if Path::new(DEFAULT_STATE_DIR).join("identity.key").exists() {
        bail!("this host is in a cluster; first leave it: weft reset");
    }

    if let Err(error) = forget_networks() {
        eprintln!("weft: note: {error:#}; remove them with: docker network rm NAME");
    }
    service::remove();

    let files = files(prefix)?.into_iter().map(|file| file.path);
    let copies = Copies::of(&installed(prefix)).paths();
    let others = [openrc::SCRIPT, openrc::SETTINGS].map(PathBuf::from);
    // Versions before 0.6.0 put the units below every prefix.
    let units = UNITS.map(|(name, _)| prefix.join(UNITS_BELOW_PREFIX).join(name));
    // The program goes last, so that the command can be repeated after a failure.
    for path in files.chain(copies).chain(others).chain(units).rev() {
        match fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                bail!("can't remove {}: {error}", path.display());
            }
            _ => {}
        }
    }

    // After `weft reset`, these directories hold only logs and measurements.
    for directory in [DEFAULT_STATE_DIR, DEFAULT_RUN_DIR] {
        let _ = fs::remove_dir_all(directory);
    }
    let _ = fs::remove_dir_all(prefix.join(DOCUMENTATION));
    show::line("removed weft from this host");
    Ok(())
}

/// Whether a file, which need not exist, would be on a read-only file system.
fn is_read_only(path: &Path) -> bool {
    let existing = path
        .ancestors()
        .skip(1)
        .find(|directory| directory.exists());
    existing.is_some_and(|directory| access(directory, AccessFlags::W_OK) == Err(Errno::EROFS))
}

/// systemd searches only two prefixes (systemd.unit(5)).
fn unit_directory(prefix: &Path) -> PathBuf {
    if prefix == Path::new("/usr") || prefix == Path::new("/usr/local") {
        prefix.join(UNITS_BELOW_PREFIX)
    } else {
        "/etc/systemd/system".into()
    }
}

/// Tells the user if `sudo weft` won't find the program, as on Red Hat's systems.
fn note_search_path(prefix: &Path) {
    let output = Command::new("sudo")
        .args(["-n", "printenv", "PATH"])
        .output();
    let Some(output) = output.ok().filter(|output| output.status.success()) else {
        return;
    };

    let directory = prefix.join("bin");
    let searched = String::from_utf8_lossy(&output.stdout);
    if !std::env::split_paths(searched.trim()).any(|path| path == directory) {
        eprintln!(
            "weft: note: sudo does not search {}; add it to secure_path with visudo, or run: {}",
            directory.display(),
            command!("sudo {}", installed(prefix))
        );
    }
}

/// Path of the installed program.
fn installed(prefix: &Path) -> String {
    prefix.join("bin/weft").display().to_string()
}

fn files(prefix: &Path) -> anyhow::Result<Vec<InstallFile>> {
    let program = fs::read("/proc/self/exe").context("can't read this program")?;
    let mut files = vec![InstallFile::executable(prefix.join("bin/weft"), program)];

    for (name, text) in UNITS {
        let unit = text.replace(PROGRAM, &installed(prefix));
        let path = unit_directory(prefix).join(name);
        files.push(InstallFile::data(path, unit));
    }
    let spec = if prefix == Path::new("/usr") {
        PACKAGED_DOCKER_SPEC
    } else {
        LOCAL_DOCKER_SPEC
    };
    files.push(InstallFile::data(spec.into(), DOCKER_SPEC_TEXT));

    for (shell, path) in [
        (Shell::Bash, "share/bash-completion/completions/weft"),
        (Shell::Zsh, "share/zsh/site-functions/_weft"),
        (Shell::Fish, "share/fish/vendor_completions.d/weft.fish"),
    ] {
        files.push(InstallFile::data(prefix.join(path), completions(shell)));
    }
    for (name, page) in manual()? {
        let path = prefix.join("share/man/man1").join(name);
        files.push(InstallFile::data(path, page));
    }
    for (name, text) in EXAMPLES {
        let path = prefix.join(DOCUMENTATION).join("examples").join(name);
        files.push(InstallFile::data(path, text));
    }

    for (command, path) in PLUGINS {
        let script = format!("#!/bin/sh\nexec {} {command} \"$@\"\n", installed(prefix));
        files.push(InstallFile::executable(prefix.join(path), script));
    }
    Ok(files)
}

/// A shell's completion script.
pub(crate) fn completions(shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "weft", &mut script);
    script
}

/// A page for each command, by its file's name.
fn manual() -> anyhow::Result<Vec<(String, Vec<u8>)>> {
    // man indents text, and breaks it at 80 columns.
    let command = Cli::command().disable_help_subcommand(true);
    let mut command = help::for_width(command, 72);
    command.build();

    let mut all = vec![command];
    let mut pages = Vec::new();
    while let Some(command) = all.pop() {
        all.extend(command.get_subcommands().cloned());
        let name = command.get_display_name().unwrap_or("weft").to_owned();
        let mut page = Vec::new();
        clap_mangen::Man::new(command).render(&mut page)?;
        pages.push((format!("{name}.1"), page));
    }
    pages.sort();
    Ok(pages)
}

fn is_installed(program: &str) -> bool {
    ["/usr/bin", "/usr/sbin", "/sbin", "/bin"]
        .iter()
        .any(|dir| Path::new(dir).join(program).exists())
}

fn add_nftables() -> anyhow::Result<()> {
    if weft_kernel::nft::binary().is_some() {
        return Ok(());
    }

    let found = PACKAGE_MANAGERS
        .iter()
        .find(|(program, _)| is_installed(program));
    let Some((_, install)) = found else {
        bail!("nft is missing: install the package nftables");
    };

    show::line("installing the package nftables");
    let done = Command::new("sh").args(["-c", install]).output()?;
    if !done.status.success() {
        let why = String::from_utf8_lossy(&done.stderr);
        bail!("can't install the package nftables: {}", why.trim());
    }
    Ok(())
}
