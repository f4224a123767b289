//! Brings an order to the guard, and starts the guard if none runs.

use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::process::Command;

use super::guard::{self, Answer, Order};
use skiff_cri::paths::Paths;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns when a guard with a running watchdog has taken the order.
pub async fn send(data_dir: &Path, order: &Order) -> io::Result<()> {
    let sending = async {
        // A guard without pods ends, and may take a waiting connection with it.
        let answer = match exchange(data_dir, order).await {
            Ok(answer) => answer,
            Err(_) => exchange(data_dir, order).await?,
        };
        answer.map_err(io::Error::other)
    };
    let late = |_| io::Error::new(ErrorKind::TimedOut, format!("the process {} does not answer", guard::PROGRAM));
    tokio::time::timeout(ANSWER_TIMEOUT, sending).await.map_err(late)?
}

async fn exchange(data_dir: &Path, order: &Order) -> io::Result<Answer> {
    let socket = guard::socket(&Paths::of(data_dir));
    let mut stream = match UnixStream::connect(&socket).await {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
            start(data_dir, &socket).await?
        }
        connected => connected?,
    };
    stream.write_all((serde_json::to_string(order)? + "\n").as_bytes()).await?;

    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await?;
    Ok(serde_json::from_slice(&answer)?)
}

async fn start(data_dir: &Path, socket: &Path) -> io::Result<UnixStream> {
    skiff_base::fs::remove_if_exists(socket).map_err(io::Error::other)?;
    socket.parent().map(std::fs::create_dir_all).transpose()?;
    let listener = UnixListener::bind(socket)?;
    std::fs::set_permissions(socket, PermissionsExt::from_mode(0o600))?;
    // This comes first, because a guard that nobody calls ends at once.
    let stream = UnixStream::connect(socket).await?;

    let mut command = Command::new("/proc/self/exe");
    command.arg0(guard::PROGRAM).arg(data_dir).stdin(OwnedFd::from(listener)).stdout(Stdio::null()).process_group(0);
    command.spawn()?;
    Ok(stream)
}
