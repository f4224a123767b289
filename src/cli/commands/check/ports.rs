//! Checks whether a port is free, and finds the process that has it.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;

use super::Finding;

/// TCP_LISTEN in `/proc/net/tcp`.
const LISTENING: &str = "0A";

/// `flag` sets the port.
pub fn check(address: SocketAddr, flag: &str) -> Finding {
    let (port, sockets) = (address.port(), listeners(address.port()));
    // A listener on another address is no conflict.
    if sockets.is_empty() || TcpListener::bind(address).is_ok() {
        return Finding::Ok(format!("port {port} is free"));
    }
    let Some(name) = owner(&sockets) else {
        return Finding::Warning(format!("port {port} is in use; run this as root to see by what"));
    };
    let advice = match name.trim() {
        "skiff" => return Finding::Ok(format!("port {port} is in use by skiff")),
        name if name.starts_with("k3s") => "disable the k3s service and run k3s-killall.sh".into(),
        _ => format!("stop it, or set {flag}"),
    };
    Finding::Error(format!("port {port} is in use by {}; {advice}", name.trim()))
}

/// The sockets that listen on `port`, as the links in `/proc/PID/fd` name them.
fn listeners(port: u16) -> Vec<PathBuf> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|file| fs::read_to_string(file).unwrap_or_default()).concat();
    let suffix = format!(":{port:04X}");
    let socket = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, _, LISTENING, _, _, _, _, _, inode, ..] if local.ends_with(&suffix) => {
            Some(format!("socket:[{inode}]").into())
        }
        _ => None,
    };
    tables.lines().filter_map(socket).collect()
}

fn owner(sockets: &[PathBuf]) -> Option<String> {
    let process = fs::read_dir("/proc").ok()?.flatten().find(|process| {
        let mut files = fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten();
        files.any(|file| fs::read_link(file.path()).is_ok_and(|target| sockets.contains(&target)))
    })?;
    fs::read_to_string(process.path().join("comm")).ok()
}
