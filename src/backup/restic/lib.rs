//! Runs restic, from 0.14 on, as a confined child process.
//!
//! restic reaches its repository only through a [`Backend`], and sees a volume only as `/data`. Dropping the future of
//! an operation ends its process. Between operations, nothing runs.

mod cgroup;
mod error;
mod gateway;
pub mod jail;
mod output;
mod process;
mod relay;
mod scratch;
mod shared;
mod sizing;
mod stats;
mod version;

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Method;

pub use error::Error;
pub use gateway::Gateway;
pub use relay::upload;
pub use shared::Shared;
pub use version::Version;

use self::process::{Finished, Invocation, Operation};
use self::relay::Presence;
use skiff_base::beneath::Dir;
use skiff_object::Timestamp;
use skiff_volume_api::backups::{Progress, RepositoryId};
use skiff_volume_api::jobs::Limits;

pub const MISSING_HINT: &str = "restic is not installed: install version 0.14 or later, such as with `apt install restic`, \
    `dnf install restic` or `apk add restic`, or set SKIFF_RESTIC to its path";

/// The tag of the first of two passes, which is no backup. Nodes set it, and the leader forgets such snapshots.
pub const DRAFT_TAG: &str = "skiff-draft";
/// The volume's path in the jail, and so in every snapshot.
const DATA: &str = "/data";
/// A service may have a short `PATH`.
const USUAL_FOLDERS: [&str; 4] = ["/usr/local/bin", "/usr/bin", "/bin", "/opt/bin"];

pub type Body = http_body_util::combinators::UnsyncBoxBody<Bytes, std::io::Error>;

/// Answers restic's REST protocol for one repository. The URI is relative to it: `/config`, `/data/NAME`, `/?create=true`.
///
/// The text of an error response reaches the user. 400, 401, 403, 405, 413 and 507 end an operation at once; other
/// failures are retried for two minutes.
pub trait Backend: Send + Sync + 'static {
    fn send(&self, request: http::Request<Body>) -> BoxFuture<'_, std::io::Result<http::Response<Body>>>;
}

#[derive(Clone)]
pub struct Repository {
    pub id: RepositoryId,
    pub password: String,
    pub backend: Arc<dyn Backend>,
    pub limits: Limits,
    /// Of all repositories, and of nothing else.
    pub cache_dir: PathBuf,
}

#[derive(Clone, Debug, Default)]
pub struct BackupOptions {
    /// Without commas.
    pub tags: Vec<String>,
    /// The snapshot with which unchanged files are recognized. Without it, or if it is gone, that is the newest.
    pub parent: Option<String>,
    /// The snapshot's time, in whole seconds; `None` is the start of restic.
    pub time: Option<Timestamp>,
    /// What restic sees in place of the placeholders of a staging copy.
    pub shared: Option<Arc<Shared>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// All 64 digits.
    pub snapshot_id: String,
    pub bytes: u64,
    pub added_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    pub id: String,
    pub time: Timestamp,
    pub tags: Vec<String>,
    /// 0 if a restic before 0.17 has made or listed it.
    pub bytes: u64,
    /// Whether it has `/data`, and nothing else.
    pub is_of_volume: bool,
    /// An earlier snapshot, with which restic has compared the files.
    pub parent: Option<String>,
    /// Whether a command such as `repair snapshots`, `rewrite` or `tag` has made it from another snapshot.
    pub is_rewritten: bool,
}

/// The program: `SKIFF_RESTIC`, or else the first in `PATH` and the usual folders.
pub fn find() -> Option<PathBuf> {
    let is_program =
        |path: &PathBuf| path.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0);
    if let Some(named) = std::env::var_os("SKIFF_RESTIC").filter(|named| !named.is_empty()) {
        return std::path::absolute(named).ok().filter(is_program);
    }

    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).filter(|folder| folder.is_absolute());
    folders.chain(USUAL_FOLDERS.map(PathBuf::from)).map(|folder| folder.join("restic")).find(is_program)
}

impl Repository {
    /// Creates the repository unless it exists.
    ///
    /// restic writes its key before the config. So at `POST /?create=true`, the backend has to remove the key of an
    /// interrupted attempt, and to refuse a repository that has data but no config.
    pub async fn init(&self) -> Result<(), Error> {
        if relay::ask(&*self.backend, Method::HEAD, "/config").await? == Presence::Present {
            return Ok(());
        }
        self.run(Operation::Manage, words(&["init", "--repository-version=2"])).await.map(drop)
    }

    /// Saves `dir` without the mounts below it. Files may vanish meanwhile; after any other error no snapshot is saved.
    pub async fn backup(
        &self,
        dir: &Dir,
        options: &BackupOptions,
        progress: &(dyn Fn(Progress) + Sync),
    ) -> Result<Summary, Error> {
        let mut options = options.clone();
        if let Some(parent) = &options.parent {
            let path = format!("/snapshots/{}", checked_id(parent)?);
            if relay::ask(&*self.backend, Method::HEAD, &path).await? == Presence::Absent {
                options.parent = None;
            }
        }

        let mut arguments = backup_arguments(&options);
        arguments.extend(words(&self.version().await?.backup_flags()));
        let invocation = Invocation { shared: options.shared, ..Invocation::on(dir, Operation::Backup, arguments)? };
        let finished = self.invoke(invocation, progress).await?;
        match (finished.saved_snapshot, finished.output.totals) {
            (Some(snapshot_id), Some(totals)) => {
                Ok(Summary { snapshot_id, bytes: totals.bytes, added_bytes: finished.uploaded_bytes })
            }
            _ => Err(Error::Failed("it has saved no snapshot".into())),
        }
    }

    /// Gives `into` the content, owner and mode of the snapshot's `/data`, and then compares each file with the hashes
    /// in the snapshot. Only reads the repository, and takes no lock.
    pub async fn restore(
        &self,
        snapshot: &Snapshot,
        into: &Dir,
        progress: &(dyn Fn(Progress) + Sync),
    ) -> Result<(), Error> {
        let id = checked_id(&snapshot.id)?;
        let mut arguments = words(&["restore", "--json", "--no-lock", "--verify", "--target=/", "--include", DATA, id]);
        arguments.extend(words(&self.version().await?.restore_flags()));
        self.invoke(Invocation::on(into, Operation::Restore, arguments)?, progress).await.map(drop)
    }

    /// Fails for a snapshot without `/data`, of which restic would restore nothing and succeed.
    pub async fn snapshot(&self, id: &str) -> Result<Snapshot, Error> {
        let listed = self.list(&[checked_id(id)?]).await?.pop();
        listed.filter(|snapshot| snapshot.is_of_volume).ok_or_else(|| Error::NoSnapshot(id.into()))
    }

    /// Of the program.
    pub async fn version(&self) -> Result<Version, Error> {
        Ok(Version::parse(&self.run(Operation::Manage, words(&["version"])).await?.output.text()))
    }

    /// The snapshots that restic can read, oldest first. Takes no lock.
    pub async fn snapshots(&self) -> Result<Vec<Snapshot>, Error> {
        self.list(&[]).await
    }

    /// Removes the data that no snapshot needs.
    pub async fn prune(&self) -> Result<(), Error> {
        self.run(Operation::Manage, words(&["prune"])).await.map(drop)
    }

    /// Checks the structure, and reads one of at most 256 `parts` of the data. `part` counts from 1, and wraps around.
    pub async fn check(&self, part: u32, parts: u32) -> Result<(), Error> {
        self.run(Operation::Check, words(&["check", &subset_argument(part, parts)])).await.map(drop)
    }

    /// Removes the locks that nobody has renewed for 30 minutes. An operation that meets a lock does this by itself.
    pub async fn unlock(&self) -> Result<(), Error> {
        let invocation = Invocation::new(Operation::Manage, words(&["unlock"]));
        process::run(self, invocation, &|_| ()).await.map(drop)
    }

    async fn list(&self, ids: &[&str]) -> Result<Vec<Snapshot>, Error> {
        let mut arguments = words(&["snapshots", "--json", "--no-lock"]);
        arguments.extend(words(ids));
        self.run(Operation::List, arguments).await?.output.snapshots()
    }

    async fn run(&self, operation: Operation, arguments: Vec<String>) -> Result<Finished, Error> {
        self.invoke(Invocation::new(operation, arguments), &|_| ()).await
    }

    async fn invoke(&self, invocation: Invocation, progress: &(dyn Fn(Progress) + Sync)) -> Result<Finished, Error> {
        // restic respects even a stale lock.
        let result = process::run(self, invocation.clone(), progress).await;
        if !matches!(result, Err(Error::Locked)) {
            return result;
        }
        self.unlock().await?;
        process::run(self, invocation, progress).await
    }
}

fn backup_arguments(options: &BackupOptions) -> Vec<String> {
    // With one host name, a volume that has moved finds its parent. Inode and ctime stay part of the comparison with
    // that: it costs a copied file another read, but no upload, and size and mtime alone would miss changes.
    let mut arguments = words(&["backup", "--json", "--host=skiff"]);
    arguments.extend(options.tags.iter().map(|tag| format!("--tag={tag}")));
    arguments.extend(options.parent.iter().map(|parent| format!("--parent={parent}")));
    // In restic's time zone, which is UTC.
    arguments
        .extend(options.time.map(|time| format!("--time={}", time.to_string().replace('T', " ").replace('Z', ""))));
    arguments.push(DATA.into());
    arguments
}

fn subset_argument(part: u32, parts: u32) -> String {
    let parts = parts.clamp(1, 256);
    let part = if part.is_multiple_of(parts) { parts } else { part % parts };
    format!("--read-data-subset={part}/{parts}")
}

/// IDs come from objects that tenants can write, and end up in arguments and URLs.
fn checked_id(id: &str) -> Result<&str, Error> {
    if is_id(id) { Ok(id) } else { Err(Error::InvalidId(skiff_base::text::abbreviate(id, 80).into_owned())) }
}

/// Whether this is how restic names a snapshot or any other file: a SHA-256 in lower case.
pub fn is_id(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_cannot_become_a_flag_and_the_time_has_restics_form() {
        let options = BackupOptions {
            tags: words(&["--help"]),
            parent: Some("ab".into()),
            time: Some(Timestamp::from_secs(61)),
            shared: None,
        };
        assert_eq!(
            backup_arguments(&options).join("|"),
            "backup|--json|--host=skiff|--tag=--help|--parent=ab|--time=1970-01-01 00:01:01|/data"
        );
    }

    #[test]
    fn only_a_full_id_names_a_snapshot() {
        assert!(checked_id(&"0f".repeat(32)).is_ok());
        for id in ["", "latest", "3981ce7b", "--help", &"../a".repeat(16)] {
            assert!(checked_id(id).is_err(), "{id}");
        }
    }

    #[test]
    fn parts_wrap_around() {
        let subsets = [0, 1, 4, 5].map(|part| subset_argument(part, 4).replace("--read-data-subset=", ""));
        assert_eq!(subsets, ["4/4", "1/4", "4/4", "1/4"]);
    }
}
