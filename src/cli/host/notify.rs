//! Notifies systemd of the service state (`sd_notify`).

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

/// Reports that the service has started.
pub fn ready() {
    send("READY=1");
}

pub fn stopping() {
    send("STOPPING=1");
}

/// Asks not to be killed within `time`, while the service stops.
pub fn extend_timeout(time: Duration) {
    send(&format!("EXTEND_TIMEOUT_USEC={}", time.as_micros()));
}

pub fn has_manager() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Asks to be restarted unless [`feed_watchdog`] is called within every `timeout`.
pub fn set_watchdog(timeout: Duration) {
    send(&format!("WATCHDOG_USEC={}", timeout.as_micros()));
}

pub fn feed_watchdog() {
    send("WATCHDOG=1");
}

fn send(state: &str) {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else { return };
    // A failure is harmless: the service keeps running.
    let sent = UnixDatagram::unbound().and_then(|socket| {
        use std::os::linux::net::SocketAddrExt;
        use std::os::unix::ffi::OsStrExt;
        match path.as_bytes() {
            [b'@', name @ ..] => {
                let address = std::os::unix::net::SocketAddr::from_abstract_name(name)?;
                socket.send_to_addr(state.as_bytes(), &address)
            }
            _ => socket.send_to(state.as_bytes(), &path),
        }
    });
    if let Err(error) = sent {
        tracing::debug!(%error, "cannot notify the service manager");
    }
}
