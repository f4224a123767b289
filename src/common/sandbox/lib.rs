//! Services that run unprivileged, in child processes of this executable. `docs/development/design/containment.md` has
//! the reasons.
//!
//! The parent publishes a [`Desired`] state: sockets, and entries that mean something only to the service. A `keeper`
//! makes a child match it. The child has no credentials and no files, and the parent trusts nothing that it sends.
//!
//! Children outlive their parent. The next one finds them by their control sockets, and adopts or replaces them.

mod channel;
mod endpoint;
mod keeper;
mod process;
mod runtime;
mod sandbox;
#[cfg(target_pointer_width = "64")]
mod seccomp;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};

pub use endpoint::{Endpoint, Protocol};
pub use runtime::{Context, ResidentMemory, Service, Update, report, run};

use self::process::Process;
use skiff_base::service::Scope;

const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);
const SCRAPES_MAX: usize = 16;

/// A kind of child.
pub struct Kind {
    /// Its name in `ps`, by which `main` recognizes it, and in logs and metrics.
    pub program: &'static str,
    /// Its user and group. No account is needed.
    pub id: u32,
    pub uses_all_cores: bool,
    /// What [`host_files::read`] may read.
    pub files: &'static [&'static str],
}

/// What all children of a node are started with.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Options {
    /// Holds the control sockets. A child without a parent ends when this is removed.
    pub dir: PathBuf,
    pub log_level: String,
    pub log_format: String,
    /// What a child should stay below. The kernel enforces a higher limit.
    pub memory_bytes: u64,
}

#[derive(Default)]
pub struct Desired {
    pub endpoints: BTreeSet<Endpoint>,
    pub entries: BTreeMap<String, Entry>,
}

#[derive(Clone, Debug)]
pub struct Entry {
    pub revision: u64,
    pub bytes: Bytes,
}

/// The parent's side of a service.
pub trait Owner: Send + Sync + 'static {
    /// Called for each retry.
    fn cannot_listen(&self, endpoint: Endpoint, error: &io::Error);
    /// Called while no endpoint fails.
    fn listens_everywhere(&self) {}
    /// What the child has passed to [`report`]. It may be anything.
    fn reported(&self, _message: &[u8]) {}
    /// Appends to the child's metrics.
    fn add_metrics(&self, _page: &mut String) {}
}

/// The children of this process.
pub struct Children {
    options: Options,
    /// Those of a former parent. While they are connected, they keep serving what they know.
    found: Mutex<Vec<Process>>,
    scrapes: Mutex<Vec<mpsc::Sender<oneshot::Sender<String>>>>,
    /// Whether a child has already logged what the sandbox lacks.
    has_warned: AtomicBool,
}

/// The first argument of a child. One that was started with another is replaced.
#[derive(Serialize, Deserialize)]
struct Launch {
    options: Options,
    settings: serde_json::Value,
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        // Unchanged objects share their bytes.
        let is_shared = std::ptr::eq(&self.bytes[..], &other.bytes[..]);
        self.revision == other.revision && (is_shared || self.bytes == other.bytes)
    }
}

impl Children {
    /// Connects to the children of a former parent. Call it before anything that can take long.
    pub fn adopt(options: Options) -> Arc<Self> {
        let found = Mutex::new(Process::find_all(&options.dir, ""));
        Arc::new(Self { options, found, scrapes: Mutex::default(), has_warned: AtomicBool::new(false) })
    }

    /// Keeps a child of `kind` in the `desired` state, once there is one. The child stays when the scope stops.
    pub fn keep(
        self: &Arc<Self>,
        scope: &Scope,
        kind: &'static Kind,
        settings: serde_json::Value,
        desired: watch::Receiver<Option<Desired>>,
        owner: Arc<dyn Owner>,
    ) {
        let (sender, scrapes) = mpsc::channel(SCRAPES_MAX);
        self.scrapes.lock().push(sender);
        let launch = Launch { options: self.options.clone(), settings };
        keeper::start(keeper::Setup {
            children: self.clone(),
            scope: scope.clone(),
            kind,
            launch,
            desired,
            owner,
            scrapes,
        });
    }

    /// Ends the children of a kind that is disabled.
    pub fn end(&self, kind: &Kind) {
        // Connected again, because the process ID of one that has ended since the start may be in use by another program.
        drop(self.take_found(kind));
        Process::find_all(&self.options.dir, kind.program).into_iter().for_each(Process::terminate);
    }

    /// The metrics of all children, in the text format. One that does not answer is left out.
    pub async fn metrics(&self) -> String {
        let mut page = String::new();
        let keepers = self.scrapes.lock().clone();
        for keeper in keepers {
            let (reply, answer) = oneshot::channel();
            if keeper.try_send(reply).is_ok()
                && let Ok(Ok(text)) = tokio::time::timeout(SCRAPE_TIMEOUT, answer).await
            {
                page.push_str(&text);
            }
        }
        page
    }

    fn take_found(&self, kind: &Kind) -> Vec<Process> {
        self.found.lock().extract_if(.., |process| process.is_of(kind)).collect()
    }
}

impl std::fmt::Debug for Children {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.options.fmt(f)
    }
}
