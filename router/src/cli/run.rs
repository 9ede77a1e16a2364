//! `weft run` and `weft exec`.
//!
//! ```text
//! weft run                              weft run-inside (this program again)
//!   │ spawns ──────────────────────────▶ dies with its parent; new network and mount namespace
//!   │ ◀── "ready" ─── status pipe ──────
//!   │ attaches it by its pid (API)
//!   │ ─── resolv.conf's path ── orders ▶ mounts it over /etc/resolv.conf, becomes CMD
//!   │ ◀── end of file, or an error ─────
//!   │ repeats the mount if the host replaces its file
//!   │ forwards signals until it ends (on SIGTERM, drains first)
//!   │ detaches it; exits with its status
//! ```

mod graceful_stop;
mod resolv_conf;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitCode, ExitStatus};

use crate::closed_ports;
use anyhow::{Context, bail};
use clap::Args;
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;
use weft_client::{Client, routes};
use weft_host::system::connections;
use weft_model::control::Status;
use weft_model::objects::Application;
use weft_model::objects::{AttachRequest, Attached, DetachRequest, Target, Which};

use crate::cli::RunArgs;
use crate::cli::service::labels;
use graceful_stop::GracefulStop;

/// Internal command of the child process in the new namespace.
pub(crate) const INSIDE: &str = "run-inside";
/// Exit statuses of shells for a command that doesn't exist, or can't be executed.
const NOT_FOUND: u8 = 127;
const NOT_EXECUTABLE: u8 = 126;
const READY: &[u8] = b"ready\n";

/// Signals forwarded to the command. From a terminal, the kernel sends them to the whole foreground
/// process group.
const FORWARDED: &[Signal] = &[
    Signal::SIGINT,
    Signal::SIGTERM,
    Signal::SIGHUP,
    Signal::SIGQUIT,
    Signal::SIGWINCH,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
];

/// Arguments of the internal command.
#[derive(Debug, Args)]
pub(crate) struct InsideArgs {
    #[arg(long)]
    status_fd: RawFd,
    #[arg(long)]
    orders_fd: RawFd,
    #[arg(long)]
    parent: i32,
    #[arg(long)]
    hostname: Option<String>,
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

pub(crate) fn run(args: &RunArgs, client: &Client, run_dir: &Path) -> anyhow::Result<ExitCode> {
    // Fails early if there is no daemon.
    let _: Status = client.get(&routes::STATUS)?;
    let signals = receive_signals()?;
    let mut inside = Inside::spawn(args)?;
    let attached = match attach(args, client, inside.child.id()) {
        Ok(attached) => attached,
        Err(error) => {
            inside.abandon();
            return Err(error);
        }
    };

    let application = Application::Containers(attached.names.iter().cloned().collect());
    let ports = args.endpoint.publish.iter().map(|p| p.span().at(p.addr));
    for note in closed_ports::notes(client, &application, ports, false) {
        eprintln!("weft: note: {note}");
    }

    let mut graceful_stop = GracefulStop::prepare(args, client, &attached, inside.child.id());
    let netns = File::open(format!("/proc/{}/ns/net", inside.child.id()));
    let result = inside
        .proceed(&attached, run_dir)
        .and_then(|started| match started {
            Started::Running => wait_forwarding(&mut inside.child, &signals, &mut graceful_stop),
            Started::Refused(Refusal { code, text }) => {
                eprintln!("weft: {text}");
                let _ = inside.child.wait();
                Ok(ExitCode::from(code))
            }
        });
    if result.is_err() {
        inside.abandon();
    }

    if let Ok(netns) = netns {
        connections::let_close(netns.as_fd());
    }
    detach(client, &attached);
    result
}

fn attach(args: &RunArgs, client: &Client, pid: u32) -> anyhow::Result<Attached> {
    let endpoint = &args.endpoint;
    let mut names = endpoint.names.clone();
    if let Some(hostname) = &args.hostname
        && !names.contains(hostname)
    {
        names.push(hostname.clone());
    }

    let request = AttachRequest {
        target: Target::Pid(pid),
        names,
        network: endpoint.network.clone(),
        ip: endpoint.ip,
        ifname: "eth0".to_owned(),
        labels: labels(endpoint)?,
        container_id: None,
        own_name_servers: false,
        engine: None,
    };
    Ok(client.post(&routes::ATTACH, &request)?)
}

/// Errors are only reported: the command has ended, and the daemon would notice the missing
/// interface by itself.
fn detach(client: &Client, attached: &Attached) {
    let request = DetachRequest {
        which: Which::Id(attached.id),
    };
    if let Err(error) = client.post(&routes::DETACH, &request)
        && !error.is_not_running()
    {
        eprintln!("weft: can't detach {}: {error}", attached.id);
    }
}

/// Blocks the signals and reads them from a descriptor, so that none is lost before the command
/// starts.
fn receive_signals() -> anyhow::Result<SignalFd> {
    let set = forwarded_signals();
    set.thread_block().context("can't take over signals")?;
    SignalFd::with_flags(&set, SfdFlags::SFD_CLOEXEC).context("can't read signals")
}

fn forwarded_signals() -> SigSet {
    let mut set: SigSet = FORWARDED.iter().copied().collect();
    set.add(Signal::SIGCHLD);
    set
}

/// The child process in the new namespace, and the pipes to it.
struct Inside {
    child: Child,
    status: File,
    /// Closing it marks the end of the order.
    orders: Option<File>,
}

enum Started {
    Running,
    Refused(Refusal),
}

/// Why the command was not executed.
struct Refusal {
    /// Exit status.
    code: u8,
    text: String,
}

impl Inside {
    /// Returns once the namespace exists.
    fn spawn(args: &RunArgs) -> anyhow::Result<Self> {
        let (status, its_status) =
            nix::unistd::pipe2(OFlag::O_CLOEXEC).context("can't make a pipe")?;
        let (its_orders, orders) =
            nix::unistd::pipe2(OFlag::O_CLOEXEC).context("can't make a pipe")?;
        inherit_over_exec(&its_status)?;
        inherit_over_exec(&its_orders)?;

        let mut command = Command::new("/proc/self/exe");
        command
            .arg0("weft")
            .arg(INSIDE)
            .args(["--status-fd", &its_status.as_raw_fd().to_string()])
            .args(["--orders-fd", &its_orders.as_raw_fd().to_string()])
            .args(["--parent", &std::process::id().to_string()])
            .args(
                args.hostname
                    .iter()
                    .flat_map(|name| ["--hostname", name.as_str()]),
            )
            .arg("--")
            .args(&args.command)
            .envs(args.env.iter().map(|(k, v)| (k, v)));
        let child = command.spawn().context("can't start the command")?;
        let mut inside = Self {
            child,
            status: File::from(status),
            orders: Some(File::from(orders)),
        };
        drop((its_status, its_orders));

        let mut buffer = [0; READY.len()];
        let received = inside.status.read_exact(&mut buffer);
        if received.is_err() || buffer != READY {
            let mut text = String::from_utf8_lossy(&buffer).into_owned();
            let _ = inside.status.read_to_string(&mut text);
            inside.abandon();
            bail!(
                "can't create a network namespace for the command: {}",
                text.trim_matches(['\0', '\n'])
            );
        }
        Ok(inside)
    }

    /// Lets the child execute the command, and returns whether that succeeded.
    fn proceed(&mut self, attached: &Attached, run_dir: &Path) -> anyhow::Result<Started> {
        let path = run_dir.join(format!("resolv-{}.conf", self.child.id()));
        let written = resolv_conf::write(&path, attached);
        let started = written.and_then(|()| self.order(&path));
        // The file is mounted and no longer needs a name.
        let _ = std::fs::remove_file(&path);
        if let Ok(Started::Running) = started {
            resolv_conf::reconcile(self.child.id(), path, attached.clone());
        }
        started
    }

    fn order(&mut self, resolv_conf: &Path) -> anyhow::Result<Started> {
        use std::os::unix::ffi::OsStrExt;
        self.orders
            .take()
            .context("the order was given already")?
            .write_all(&[resolv_conf.as_os_str().as_bytes(), b"\n"].concat())
            .context("the command's process is gone")?;

        let mut message = String::new();
        self.status.read_to_string(&mut message)?;
        // Without a message, the descriptor was closed because the command was executed.
        let Some((code, text)) = message.split_once(' ') else {
            return Ok(Started::Running);
        };
        Ok(Started::Refused(Refusal {
            code: code.parse().unwrap_or(1),
            text: text.to_owned(),
        }))
    }

    fn abandon(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn inherit_over_exec(fd: &OwnedFd) -> anyhow::Result<()> {
    fcntl(fd.as_fd(), FcntlArg::F_SETFD(FdFlag::empty())).context("can't hand a pipe over")?;
    Ok(())
}

/// Waits for the command and forwards signals to it.
fn wait_forwarding(
    child: &mut Child,
    signals: &SignalFd,
    graceful_stop: &mut Option<GracefulStop>,
) -> anyhow::Result<ExitCode> {
    let pid = Pid::from_raw(i32::try_from(child.id()).context("impossible process id")?);
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(exit_code(status));
        }

        let Some(info) = signals.read_signal()? else {
            continue;
        };
        let from_terminal = info.ssi_code == libc::SI_KERNEL;
        let signal = i32::try_from(info.ssi_signo)
            .ok()
            .and_then(|number| Signal::try_from(number).ok());
        if let Some(signal) = signal
            && signal != Signal::SIGCHLD
            && !from_terminal
        {
            if signal == Signal::SIGTERM
                && let Some(stop) = graceful_stop.take()
            {
                stop.begin();
                continue;
            }
            // Fails if the command has just ended.
            let _ = kill(pid, signal);
        }
    }
}

fn exit_code(status: ExitStatus) -> ExitCode {
    let number = status
        .code()
        .or_else(|| status.signal().map(|signal| 128 + signal))
        .unwrap_or(1);
    ExitCode::from(u8::try_from(number & 0xff).unwrap_or(1))
}

/// Main function of the child process. Returns only if the command can't be executed.
pub(crate) fn inside(args: &InsideArgs) -> anyhow::Result<ExitCode> {
    // The child inherits the blocked signals of its parent.
    forwarded_signals()
        .thread_unblock()
        .context("can't unblock signals")?;
    // Reopened with close-on-exec, so that the command does not inherit them.
    let mut status = take_over(args.status_fd, File::options().write(true))?;
    let mut orders = take_over(args.orders_fd, File::options().read(true))?;

    let prepared = enter_namespaces(args.parent, args.hostname.as_deref()).and_then(|()| {
        status.write_all(READY)?;
        let mut path = String::new();
        (&mut orders).take(4096).read_to_string(&mut path)?;
        // Without an order, the parent has given up and reported why.
        let path = path.strip_suffix('\n').context("weft run has given up")?;
        resolv_conf::mount_over_host(Path::new(path))
    });

    let Refusal { code, text } = match prepared {
        Err(error) => Refusal {
            code: 1,
            text: weft_host::error::one_line(&error),
        },
        Ok(()) => {
            let (program, rest) = split(&args.command)?;
            let error = Command::new(program).args(rest).exec();
            cant_execute(program, &error)
        }
    };
    let _ = status.write_all(format!("{code} {text}").as_bytes());
    Ok(ExitCode::from(code))
}

fn take_over(fd: RawFd, options: &std::fs::OpenOptions) -> anyhow::Result<File> {
    let file = options
        .open(format!("/proc/self/fd/{fd}"))
        .context("this is an internal command; use: weft run")?;
    nix::unistd::close(fd).context("can't close a pipe")?;
    Ok(file)
}

fn enter_namespaces(parent: i32, hostname: Option<&str>) -> anyhow::Result<()> {
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL).context("can't tie the command to weft run")?;
    if nix::unistd::getppid().as_raw() != parent {
        bail!("weft run is gone");
    }

    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS)
        .context("can't create a network namespace (this requires root with CAP_SYS_ADMIN)")?;
    if let Some(name) = hostname {
        let doing = "can't set the command's hostname";
        unshare(CloneFlags::CLONE_NEWUTS).context(doing)?;
        std::fs::write("/proc/sys/kernel/hostname", name).context(doing)?;
    }

    // Mounts in this namespace must not appear outside; mounts from outside may still appear here.
    mount(
        None::<&str>,
        "/",
        None::<&str>,
        MsFlags::MS_REC | MsFlags::MS_SLAVE,
        None::<&str>,
    )
    .context("can't separate the mounts")
}

/// `weft exec`: executes the command in weft's network namespace.
pub(crate) fn exec(command: &[OsString], client: &Client) -> anyhow::Result<ExitCode> {
    let status: Status = client.get(&routes::STATUS)?;
    let path = Path::new("/run/netns").join(&status.netns);
    let netns = File::open(&path)
        .with_context(|| format!("can't open weft's namespace {}", path.display()))?;
    setns(netns, CloneFlags::CLONE_NEWNET)
        .with_context(|| format!("can't enter weft's namespace {}", path.display()))?;

    let (program, rest) = split(command)?;
    let error = Command::new(program).args(rest).exec();
    let Refusal { code, text } = cant_execute(program, &error);
    eprintln!("weft: {text}");
    Ok(ExitCode::from(code))
}

fn split(command: &[OsString]) -> anyhow::Result<(&OsStr, &[OsString])> {
    let (program, rest) = command
        .split_first()
        .context("the command after -- is missing")?;
    Ok((program, rest))
}

fn cant_execute(program: &OsStr, error: &std::io::Error) -> Refusal {
    let code = match error.kind() {
        ErrorKind::NotFound => NOT_FOUND,
        _ => NOT_EXECUTABLE,
    };
    let text = format!("can't execute {}: {error}", program.to_string_lossy());
    Refusal { code, text }
}
