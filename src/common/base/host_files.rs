//! Reads the machine's files for name resolution. A child cannot open any, so it gets copies from its parent.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::service::Scope;

pub const HOSTS: &str = "/etc/hosts";
pub const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The name servers behind the stub of systemd-resolved.
pub const RESOLVED_CONF: &str = "/run/systemd/resolve/resolv.conf";

/// The rest of a larger file is ignored. Block lists in `/etc/hosts` reach a few megabytes.
const FILE_BYTES_MAX: u64 = 32 << 20;
const FRESH_FOR: Duration = Duration::from_secs(1);
/// After this, the last copy has to do: the parent may be restarting.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(100);

/// Set in a child.
static COPIES: OnceLock<watch::Sender<BTreeMap<PathBuf, FileCopy>>> = OnceLock::new();

/// Asks the parent for a new copy. False if there is no parent to ask.
pub type Ask = fn(&Path) -> bool;

struct FileCopy {
    content: Bytes,
    /// When it was last received or asked for.
    at: Instant,
    ask: Ask,
}

/// As in libc, a file that cannot be read counts as empty.
pub async fn read(path: &Path) -> Bytes {
    let Some(copies) = COPIES.get() else {
        let path = path.to_owned();
        return Scope::blocking(move || {
            let mut content = Vec::new();
            let _ = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut content));
            content.into()
        })
        .await;
    };

    // One reader in a second asks. The others neither wait nor wake it.
    let mut received = copies.subscribe();
    let mut ask = None;
    copies.send_if_modified(|copies| {
        if let Some(copy) = copies.get_mut(path).filter(|copy| copy.at.elapsed() >= FRESH_FOR) {
            copy.at = Instant::now();
            ask = Some(copy.ask);
        }
        false
    });
    if ask.is_some_and(|ask| ask(path)) {
        let _ = tokio::time::timeout(ANSWER_TIMEOUT, received.changed()).await;
    }
    received.borrow().get(path).map(|copy| copy.content.clone()).unwrap_or_default()
}

/// From now on, [`read`] returns only what the parent has sent.
pub fn store(path: String, content: Bytes, ask: Ask) {
    let copy = FileCopy { content, at: Instant::now(), ask };
    COPIES.get_or_init(watch::Sender::default).send_modify(|copies| _ = copies.insert(path.into(), copy));
}
