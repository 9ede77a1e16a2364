//! A client that keeps its connections to `lab-tool serve` open, like the pool of a database driver.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use socket2::{Domain, Socket, Type};

use crate::{Container, Host};

const TIMEOUT: Duration = Duration::from_secs(20);

pub struct Pool {
    netns: String,
    sockets: Vec<Socket>,
}

/// Counts the answers of each server, as in `a=30 b=60`.
pub fn shares(servers: impl IntoIterator<Item = String>) -> String {
    let mut counts = BTreeMap::<String, usize>::new();
    for server in servers {
        *counts.entry(server).or_default() += 1;
    }
    let counts = counts.iter().map(|(name, count)| format!("{name}={count}"));
    counts.collect::<Vec<_>>().join(" ")
}

impl Pool {
    pub fn on(host: &Host) -> Self {
        Self {
            netns: host.netns().path(),
            sockets: Vec::new(),
        }
    }

    pub fn inside(container: &Container) -> Self {
        Self {
            netns: format!("/proc/{}/ns/net", container.pid()),
            sockets: Vec::new(),
        }
    }

    /// Opens connections one after the other, and returns the names of their servers.
    pub fn tcp(&mut self, to: &str, count: usize) -> Vec<String> {
        self.open(Type::STREAM, to, &vec![None; count])
    }

    pub fn udp(&mut self, to: &str, count: usize) -> Vec<String> {
        self.open(Type::DGRAM, to, &vec![None; count])
    }

    /// Opens one connection from each address.
    pub fn tcp_from(&mut self, to: &str, clients: &[IpAddr]) -> Vec<String> {
        let clients: Vec<_> = clients.iter().copied().map(Some).collect();
        self.open(Type::STREAM, to, &clients)
    }

    /// Sends another request on each connection, and returns the servers.
    pub fn again(&self) -> Vec<String> {
        let answers = self.sockets.iter().map(server_of);
        answers
            .collect::<io::Result<_>>()
            .expect("all connections are open")
    }

    fn open(&mut self, kind: Type, to: &str, clients: &[Option<IpAddr>]) -> Vec<String> {
        let to: SocketAddr = to.parse().expect("an address and a port");
        let open_all = || -> io::Result<Vec<String>> {
            setns(File::open(&self.netns)?, CloneFlags::CLONE_NEWNET)?;
            let mut servers = Vec::new();
            for client in clients {
                let socket = Socket::new(Domain::for_address(to), kind, None)?;
                if let Some(ip) = client {
                    socket.bind(&SocketAddr::new(*ip, 0).into())?;
                }
                socket.connect_timeout(&to.into(), TIMEOUT)?;
                socket.set_read_timeout(Some(TIMEOUT))?;
                servers.push(server_of(&socket)?);
                self.sockets.push(socket);
            }
            Ok(servers)
        };

        let result = std::thread::scope(|scope| scope.spawn(open_all).join());
        result
            .expect("the thread does not panic")
            .unwrap_or_else(|error| panic!("{to}: {error}"))
    }
}

fn server_of(mut socket: &Socket) -> io::Result<String> {
    socket.write_all(b"who\n")?;
    let mut reader = BufReader::new(socket);
    let mut name = Vec::new();
    reader.read_until(b' ', &mut name)?;
    if socket.r#type()? == Type::STREAM {
        reader.skip_until(b'\n')?;
    }
    Ok(String::from_utf8_lossy(&name).trim().to_owned())
}
