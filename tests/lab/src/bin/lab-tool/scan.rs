//! Finds out which servers of `serve` answer at a list of addresses.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::{Result, say};

const WAIT: Duration = Duration::from_millis(2500);

pub(super) fn scan(all: &[&str]) -> Result<()> {
    let all = all.iter().map(|to| Ok(to.parse()?));
    let all: Vec<SocketAddr> = all.collect::<Result<_>>()?;
    std::thread::scope(|scope| {
        for to in all {
            scope.spawn(move || name_at(to).map(|name| say(&format!("{to} {name}"))));
        }
    });
    Ok(())
}

fn name_at(to: SocketAddr) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&to, WAIT)?;
    stream.set_read_timeout(Some(WAIT))?;
    stream.write_all(b"hello\n")?;

    let mut answer = String::new();
    BufReader::new(stream).read_line(&mut answer)?;
    let (name, _) = answer.split_once(' ').ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(name.to_owned())
}
