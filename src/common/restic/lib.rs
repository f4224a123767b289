//! Runs restic, from 0.14 on, as a confined child process.
//!
//! restic reaches its repository only through a [`Backend`], and sees a volume only as `/data`. Dropping the future of
//! an operation ends its process. Between operations, nothing runs.

mod cgroup;
mod contents;
mod error;
mod gateway;
pub mod jail;
mod locks;
mod output;
mod process;
mod program;
mod relay;
mod room;
mod scratch;
mod shared;
mod sizing;
mod stats;
mod version;
mod view;

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Method;

pub use contents::{Entry, EntryKind};
pub use error::Error;
pub use gateway::Gateway;
pub use program::{find, installed};
pub use relay::upload;
pub use room::{MEMORY_BYTES_MIN, offer_caches};
pub use shared::Shared;
pub use version::Version;

use self::process::{Finished, Invocation, Operation};
use self::relay::Presence;
use self::view::View;
use skiff_base::beneath::Dir;
use skiff_base::service::Scope;
use skiff_object::Timestamp;
use skiff_volume_api::backups::{Progress, RepositoryId};
use skiff_volume_api::jobs::Limits;

pub const MISSING_HINT: &str = "restic is not installed: install version 0.14 or later, such as with `apt install restic`, \
    `dnf install restic` or `apk add restic`, or set SKIFF_RESTIC to its path";

/// The tag of the first of two passes, which is no backup. Nodes set it, and the leader forgets such snapshots.
pub const DRAFT_TAG: &str = "skiff-draft";
/// The volume's path in the jail, and so in every snapshot.
const DATA: &str = "/data";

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
    /// The snapshot with which unchanged files are recognized. Without it, or if it is gone, all files are read.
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
        let finished = process::run(self, invocation, progress).await?;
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
        let flags = self.version().await?.restore_flags();
        let with = |more: &[&str]| {
            let common = ["restore", "--json", "--no-lock", "--target=/", "--include", DATA, id];
            Invocation::on(into, Operation::Restore, words(&[&common[..], &flags, more].concat()))
        };
        if !process::run(self, with(&["--verify"])?, progress).await?.output.has_refused_labels {
            return Ok(());
        }

        // restic 0.17.1 to 0.17.3 cannot be told to leave labels alone. They restore all else, but then do not verify it.
        match process::run(self, with(&["--dry-run", "--overwrite=always"])?, &|_| ()).await?.output.totals {
            Some(totals) if totals.restored_bytes == 0 => Ok(()),
            _ => Err(Error::Unwritable("the files differ from those in the backup".into())),
        }
    }

    /// Fails for a snapshot without `/data`, of which restic would restore nothing and succeed.
    pub async fn snapshot(&self, id: &str) -> Result<Snapshot, Error> {
        let listed = self.list(&[checked_id(id)?]).await?.pop();
        listed.filter(|snapshot| snapshot.is_of_volume).ok_or_else(|| Error::NoSnapshot(id.into()))
    }

    /// Of the program.
    pub async fn version(&self) -> Result<Version, Error> {
        Ok(Scope::blocking(installed).await?.version)
    }

    /// Returns the folder in which this machine keeps what it knows of the repository. It is removed after 14 days without use.
    pub fn cache_folder(&self) -> PathBuf {
        scratch::cache_folder(&self.cache_dir, &self.id)
    }

    /// Lists the snapshots that restic can read, oldest first. Takes no lock.
    pub async fn snapshots(&self) -> Result<Vec<Snapshot>, Error> {
        self.list(&[]).await
    }

    /// Removes the data that no snapshot needs. Before it deletes a pack that is partly needed, it copies that part.
    /// It does so for packs of at most `repack_bytes_max` in all.
    pub async fn prune(&self, repack_bytes_max: Option<u64>) -> Result<(), Error> {
        let mut arguments = words(&["prune"]);
        arguments.extend(repack_bytes_max.map(|bytes| format!("--max-repack-size={bytes}")));
        self.run(Operation::Manage, arguments).await.map(drop)
    }

    /// Fails unless the password, a key and the config fit together. Takes no lock.
    pub async fn check_keys(&self) -> Result<(), Error> {
        self.run(Operation::Check, words(&["cat", "config", "--no-lock"])).await.map(drop)
    }

    /// Checks the structure, and reads one of at most 256 `parts` of the data. `part` counts from 1, and wraps around.
    pub async fn check(&self, part: u32, parts: u32) -> Result<(), Error> {
        self.run(Operation::Check, words(&["check", &subset_argument(part, parts)])).await.map(drop)
    }

    /// Checks that the index and the packs have all that the snapshots refer to.
    pub async fn check_structure(&self) -> Result<(), Error> {
        // The lock would fail the backups of others. Without it, their prune can look like damage.
        match self.run(Operation::Check, words(&["check", "--no-lock"])).await {
            Err(Error::Damaged(_)) => self.run(Operation::Check, words(&["check"])).await.map(drop),
            checked => checked.map(drop),
        }
    }

    /// Checks the structure of some snapshots only. It trusts the cache, so the files must be known to be sound.
    pub async fn check_snapshots(&self, ids: &[String]) -> Result<(), Error> {
        let view = View { backend: self.backend.clone(), snapshot_ids: ids.to_vec() };
        let viewed = Self { backend: Arc::new(view), ..self.clone() };
        viewed.run(Operation::Manage, words(&["check", "--with-cache"])).await.map(drop)
    }

    /// Makes the index list the packs that exist, and no others. A backup then stores what is missing again.
    pub async fn reindex(&self) -> Result<(), Error> {
        self.run(Operation::Check, words(self.version().await?.reindex_command())).await.map(drop)
    }

    /// Replaces a damaged pack with what is readable in it. Needs [`Version::salvages_packs`].
    pub async fn salvage(&self, pack: &str) -> Result<(), Error> {
        self.run(Operation::Manage, words(&["repair", "packs", checked_id(pack)?])).await.map(drop)
    }

    /// Removes the locks that nobody has renewed for 30 minutes by this machine's clock, and those of this machine's
    /// processes that have ended.
    pub async fn unlock(&self) -> Result<(), Error> {
        self.run(Operation::Manage, words(&["unlock"])).await.map(drop)
    }

    async fn list(&self, ids: &[&str]) -> Result<Vec<Snapshot>, Error> {
        let mut arguments = words(&["snapshots", "--json", "--no-lock"]);
        arguments.extend(words(ids));
        self.run(Operation::List, arguments).await?.output.snapshots()
    }

    async fn run(&self, operation: Operation, arguments: Vec<String>) -> Result<Finished, Error> {
        process::run(self, Invocation::new(operation, arguments), &|_| ()).await
    }
}

fn backup_arguments(options: &BackupOptions) -> Vec<String> {
    // With one host name, a volume that has moved finds its parent. Inode and ctime stay part of the comparison with
    // that: it costs a copied file another read, but no upload, and size and mtime alone would miss changes.
    let mut arguments = words(&["backup", "--json", "--host=skiff"]);
    arguments.extend(options.tags.iter().map(|tag| format!("--tag={tag}")));
    // restic would take the newest snapshot for the parent, and fail if any snapshot is damaged.
    arguments.push(options.parent.as_ref().map_or("--force".to_owned(), |parent| format!("--parent={parent}")));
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
    fn a_backup_without_a_parent_relies_on_no_snapshot() {
        assert!(backup_arguments(&BackupOptions::default()).contains(&"--force".to_owned()));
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
