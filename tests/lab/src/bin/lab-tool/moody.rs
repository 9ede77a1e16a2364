//! An HTTP server that misbehaves as a file tells it.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, Type};

use super::{Result, say};

const BACKLOG: i32 = 512;
const POLL_INTERVAL: Duration = Duration::from_millis(4);
const SLOW_ANSWER: Duration = Duration::from_millis(300);

struct Port {
    number: u16,
    listener: Option<TcpListener>,
    /// The connection that fills a queue of one.
    filler: Option<TcpStream>,
}

/// `slow` delays all answers, and `busy` accepts ten connections a second. `sick` fails
/// only requests for `/ready`.
pub(super) fn serve(name: &str, file: &Path, ports: &[&str]) -> Result<()> {
    let mut all = Vec::new();
    for port in ports {
        let number = port.parse()?;
        all.push(Port {
            number,
            listener: Some(listen(number)?),
            filler: None,
        });
    }

    say("ready");
    loop {
        let moods = std::fs::read_to_string(file).unwrap_or_default();
        for port in &mut all {
            port.step(name, &moods)?;
        }
        std::thread::sleep(if moods.contains("busy") {
            SLOW_ANSWER / 3
        } else {
            POLL_INTERVAL
        });
    }
}

fn listen(port: u16) -> Result<TcpListener> {
    let socket = Socket::new(Domain::IPV6, Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into())?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

impl Port {
    fn step(&mut self, name: &str, moods: &str) -> Result<()> {
        if moods.contains("closed") {
            self.filler = None;
            self.listener = None;
            return Ok(());
        }
        let listener = match &self.listener {
            Some(listener) => listener,
            None => self.listener.insert(listen(self.number)?),
        };

        if moods.contains("full") {
            SockRef::from(listener).listen(0)?;
            if self.filler.is_none() {
                let own = SocketAddr::from((Ipv4Addr::LOCALHOST, self.number));
                self.filler = TcpStream::connect_timeout(&own, POLL_INTERVAL).ok();
            }
            return Ok(());
        }
        self.filler = None;
        SockRef::from(listener).listen(BACKLOG)?;

        let count = match moods {
            _ if moods.contains("frozen") => 0,
            _ if moods.contains("busy") => 1,
            _ => usize::MAX,
        };
        for stream in listener
            .incoming()
            .take(count)
            .map_while(std::io::Result::ok)
        {
            let name = name.to_owned();
            let moods = moods.to_owned();
            std::thread::spawn(move || answer(stream, &name, &moods));
        }
        Ok(())
    }
}

fn answer(mut stream: TcpStream, name: &str, moods: &str) -> std::io::Result<()> {
    let mut request = [0; 1024];
    let length = stream.read(&mut request)?;
    if moods.contains("slow") {
        std::thread::sleep(SLOW_ANSWER);
    }
    let is_sick = moods.contains("sick") && request[..length].starts_with(b"GET /ready");
    let status = if is_sick { "503 Sick" } else { "200 OK" };
    let head = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n", name.len());
    stream.write_all(format!("{head}Connection: close\r\n\r\n{name}").as_bytes())
}
