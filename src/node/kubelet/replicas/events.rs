//! Tells when the state of a DRBD resource changes. An event only says when to look.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::sync::watch;

use skiff_cri::paths::find_program;
use skiff_volumes::drbd;

/// Without the program, the volumes are looked at this often.
const RETRY: Duration = Duration::from_secs(2);

pub async fn follow(events: &watch::Sender<()>) {
    loop {
        // The program would load the module with its large default reserve of memory.
        if drbd::is_loaded() {
            if let Err(error) = listen(events).await {
                tracing::debug!(%error, "cannot follow the events of DRBD; retrying");
            }
            events.send_replace(());
        }
        tokio::time::sleep(RETRY).await;
    }
}

async fn listen(events: &watch::Sender<()>) -> io::Result<()> {
    let mut command = Command::new(find_program("drbdsetup").ok_or(io::ErrorKind::NotFound)?);
    command.args(["events2", "all"]).env_clear().kill_on_drop(true);
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;

    let mut output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let mut lines = [0; 1024];
    while output.read(&mut lines).await? > 0 {
        events.send_replace(());
    }
    child.wait().await.map(drop)
}
