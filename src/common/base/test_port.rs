//! Ports for the servers that tests start as processes.
//!
//! A port from `bind(0)` is free again until the server binds it, and while the server restarts. A test that runs beside it
//! could get the same one.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};

/// Below the ports that the kernel assigns, and the fixed ones of other tests.
const PORTS: Range<u16> = 11_000..20_000;

/// A free port that no other test gets while this process runs.
pub fn reserve() -> u16 {
    // Start in different places, so that a port is not used again just after its server has ended.
    let skipped = std::process::id() as usize * 16 % PORTS.len();
    let mut ports = PORTS.cycle().skip(skipped).take(PORTS.len());
    ports.find(|port| claim(*port) && TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port)).is_ok()).expect("a free port")
}

/// Takes a name that the kernel releases when the process ends.
fn claim(port: u16) -> bool {
    let name = SocketAddr::from_abstract_name(format!("skiff-test-port-{port}"));
    name.and_then(|name| UnixListener::bind_addr(&name)).map(std::mem::forget).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_given_out_once_although_nothing_listens_on_it() {
        assert_ne!(reserve(), reserve());
    }
}
