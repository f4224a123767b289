//! `/listeningSockets`: the addresses at which pods accept requests, for `skiff status`.
//!
//! They are read from `/proc`, so the pods notice nothing.

use std::fs::File;
use std::io::{BufRead, BufReader, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

pub const PATH: &str = "/listeningSockets";
pub(super) const BODY_BYTES_MAX: usize = 64 << 10;
/// The kernel walks the connections of the whole machine for each table. The pods that are left get no answer.
const WORK_MAX: Duration = Duration::from_millis(400);
/// A pod with a longer table gets no answer.
const LINES_MAX: usize = 1_000;

/// The kernel's states of a TCP socket that listens, and of a UDP socket without a peer.
const LISTENING: &str = "0A";
const UNCONNECTED: &str = "07";

/// The request is a list of these.
#[derive(Serialize, Deserialize)]
pub struct Wanted {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

/// The answer has one of these for each pod, or null.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listening {
    pub tcp: Vec<SocketAddr>,
    pub udp: Vec<SocketAddr>,
}

/// For the network of each process. It blocks.
pub(super) fn of_processes(pids: impl Iterator<Item = Option<String>>) -> Vec<Option<Listening>> {
    let start = Instant::now();
    pids.map(|pid| of_process(&pid.filter(|_| start.elapsed() < WORK_MAX)?)).collect()
}

fn of_process(pid: &str) -> Option<Listening> {
    let both = |table: &str, state: &str| {
        let ipv4 = read(File::open(format!("/proc/{pid}/net/{table}")).ok()?, state)?;
        let ipv6 = match File::open(format!("/proc/{pid}/net/{table}6")) {
            Ok(file) => read(file, state)?,
            // The kernel has no IPv6. If the process has ended instead, the next table is missing too.
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            Err(_) => return None,
        };
        Some([ipv4, ipv6].concat())
    };
    Some(Listening { tcp: both("tcp", LISTENING)?, udp: both("udp", UNCONNECTED)? })
}

fn read(table: File, wanted_state: &str) -> Option<Vec<SocketAddr>> {
    let mut found = Vec::new();
    for (number, line) in BufReader::new(table).lines().enumerate().skip(1) {
        let line = line.ok().filter(|_| number <= LINES_MAX)?;
        let mut columns = line.split_whitespace();
        let local = columns.nth(1)?;
        if columns.nth(1)? == wanted_state {
            found.push(address(local)?);
        } else if wanted_state == LISTENING {
            // Listeners come before the connections, which may be many.
            break;
        }
    }
    Some(found)
}

/// The kernel prints each four bytes of an address as a number of this machine.
fn address(column: &str) -> Option<SocketAddr> {
    let (words, port) = column.split_once(':')?;
    let word = |at: usize| u32::from_str_radix(words.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
    let bytes = (0..words.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream, UdpSocket};

    #[test]
    fn only_sockets_that_accept_requests_are_listed() {
        let tcp = TcpListener::bind("127.0.0.2:0").unwrap();
        let udp = UdpSocket::bind("127.0.0.2:0").unwrap();
        let client = TcpStream::connect(tcp.local_addr().unwrap()).unwrap();

        // The kernel's tables are no snapshots, and other tests open and close sockets meanwhile.
        let has_both =
            |it: &Listening| it.tcp.contains(&tcp.local_addr().unwrap()) && it.udp.contains(&udp.local_addr().unwrap());
        let found = (0..20).filter_map(|_| of_process("self")).find(has_both).unwrap();
        assert!(!found.tcp.contains(&client.local_addr().unwrap()));
        assert_eq!(of_process("0"), None);
    }

    #[cfg(target_endian = "little")]
    #[test]
    fn an_ipv6_address_is_read_word_by_word() {
        assert_eq!(address("B80D0120000000000000000001000000:1F90"), "[2001:db8::1]:8080".parse().ok());
    }
}
