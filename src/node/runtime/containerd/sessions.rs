//! Counts the commands and streams that containerd serves. Replacing containerd would end them as if they were complete.

use std::sync::LazyLock;

use tokio::sync::watch;

/// Each session holds a receiver.
static SESSIONS: LazyLock<watch::Sender<()>> = LazyLock::new(watch::Sender::default);

/// Runs `work`, and keeps new settings from replacing containerd meanwhile.
pub async fn during<T>(work: impl Future<Output = T>) -> T {
    let _session = SESSIONS.subscribe();
    work.await
}

pub(super) async fn until_none() {
    SESSIONS.closed().await;
}
