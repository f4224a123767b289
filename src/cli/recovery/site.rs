//! The snapshot of `skiff restore`: finds the newest one of the token's cluster, and restores it once.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};

use super::choice::{Access, Authorities, Mode};
use super::drill;
use super::restore::{self, Purpose, refuse_incomplete};
use super::source::{Bucket, Location, Snapshot, Source};
use skiff_apiserver::admission::node_restriction::SERVER_LABEL;
use skiff_backup::journal::Journal;
use skiff_backup::lineage::{Lineage, Saved, Stamp};
use skiff_backup::name::Name;
use skiff_backup::repositories::Destination;
use skiff_backup::selection::{Candidate, choose};
use skiff_client::volumes::Volume;
use skiff_config::site::SiteFlags;
use skiff_config::snapshots;
use skiff_object::kind::NODE;
use skiff_security::join::JoinToken;
use skiff_store::KeyRange;

/// Of an earlier version's snapshot with other CAs and another token, only the whole content tells the cluster. So many
/// of the newest are read, in case both were rotated.
const STRANGERS_READ_MAX: usize = 20;

/// A verified snapshot that the token decrypts. It is kept in memory: its file may be deleted before it is restored.
pub struct SiteSnapshot {
    source: Source,
    location: Location,
    snapshot: Snapshot,
    origin: Origin,
    purpose: Purpose,
    /// The data directory had its CAs or their successors before the restore.
    has_own_authorities: bool,
    /// Its store has no state, until this snapshot is restored.
    is_blank: AtomicBool,
}

/// The server that saved a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Origin {
    /// Empty if it ran no node, or the snapshot was renamed.
    pub node: String,
    pub node_uid: String,
    /// The nodes of all servers in the snapshot.
    pub servers: Vec<String>,
}

/// What the first block of a snapshot tells.
struct Header {
    lineage: Option<Lineage>,
    stamp: Option<Stamp>,
    authority_hash: String,
    is_unlocked: bool,
}

impl SiteSnapshot {
    /// Changes nothing of the server's state.
    pub async fn find(flags: &SiteFlags) -> Result<Self> {
        let from = &flags.site.from;
        let mut source = Source::of(from)?;
        let token = source.token.as_ref().context("set --token to the server token of the lost cluster")?;
        let secret = JoinToken::parse(&token.0).secret().to_owned();
        // A local file comes first, and `--s3-bucket` needs no `--s3`.
        source.bucket = super::source::client(from.s3.bucket()?)?.map_or(Bucket::None, Bucket::Configured);

        let mut folders = Vec::from_iter(from.folder.snapshot_dir.is_some().then(|| source.folder.clone()));
        if let Destination::Directory(dir) = flags.site.destination()? {
            // Otherwise an older snapshot in --snapshot-dir would pass for the newest.
            if flags.snapshot.is_none() {
                std::fs::read_dir(&dir).with_context(|| format!("cannot list {}", dir.display()))?;
            }
            folders.push(dir);
        }
        let locations = match &flags.snapshot {
            Some(name) => {
                let local = folders.iter().map(|dir| dir.join(name)).find(|path| path.exists());
                vec![source.locate(local.as_deref().unwrap_or(name))]
            }
            None => list(&source, &folders).await?,
        };

        let mut candidates = examine(&source, &locations, &secret).await;
        let at = choose(&candidates)?;
        let location = locations[at].clone();
        let snapshot = source.read_at(&location).await.map_err(|error| {
            let damaged = candidates.remove(at);
            candidates.retain(|other| other.name() != damaged.name());
            match choose(&candidates) {
                Ok(next) => {
                    anyhow::anyhow!(
                        "{error:#}. To restore an older snapshot, set --snapshot {}",
                        candidates[next].name()
                    )
                }
                Err(_) => error,
            }
        })?;

        let has_own_authorities = restore::authorities(&source.server_dir(), &snapshot) == Authorities::Own;
        let has_store = skiff_cluster::datastore::has_embedded(&source.server_dir());
        let is_blank = has_own_authorities && has_store && restore::is_blank(&source, &snapshot).await?;

        let found = Self {
            origin: origin_of(&snapshot, name_of(location.path())),
            has_own_authorities,
            is_blank: AtomicBool::new(is_blank),
            purpose: Purpose::of(flags.drill),
            source,
            location,
            snapshot,
        };
        found.check(&candidates[at])?;
        for other in &candidates {
            if let Candidate::Unreadable { why, .. } = other {
                eprintln!("warning: {why}; by its name, it is an older one");
            }
        }
        Ok(found)
    }

    fn check(&self, chosen: &Candidate) -> Result<()> {
        let lineage = Lineage::of(&self.snapshot.state);
        let Some(chosen) = chosen.unlocked().filter(|expected| lineage.as_ref() == Some(&expected.lineage)) else {
            bail!("{} has changed while it was read: run the command again", chosen.name());
        };

        let data_dir = &self.source.data_dir;
        let is_drill = drill::is_drill(data_dir)?;
        match self.purpose {
            Purpose::Drill => ensure!(is_drill || !self.is_restored(), drill::NO_SPARE_MACHINE),
            Purpose::Recovery => ensure!(
                !is_drill,
                "this machine has a restore drill: add --drill to continue it. For a real restore, stop the server and move {} away",
                self.source.server_dir().display()
            ),
        }

        // The original of a drill is expected to go on.
        if self.purpose == Purpose::Recovery && self.is_restored() {
            let here = Journal::read(&snapshots::ledger(data_dir))?.and_then(|journal| journal.lineage);
            ensure!(
                here.is_none_or(|here| here.continues(&chosen.lineage)),
                "this machine has a copy of the cluster that lacks the changes in {}. To restore that snapshot, first \
                 run `skiff uninstall`, which erases the copy with its volumes, and install skiff again. To go on with \
                 the copy, run `skiff restore --step volumes`",
                chosen.name
            );
        }
        Ok(())
    }

    pub fn file(&self) -> &Path {
        self.location.path()
    }

    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    /// The local volumes that skiff has provisioned, on any node.
    pub fn volumes(&self) -> Vec<Volume> {
        drill::provisioned_volumes(&self.snapshot.state)
    }

    /// Whether the data directory has this cluster already. Its state may be newer than any snapshot then.
    pub fn is_restored(&self) -> bool {
        let dir = self.source.server_dir();
        let has_state = skiff_cluster::datastore::has_embedded(&dir) && !self.is_blank.load(Ordering::Relaxed);
        self.has_own_authorities && has_state && refuse_incomplete(&dir).is_ok()
    }

    /// The server must be stopped.
    pub async fn restore(&self) -> Result<()> {
        let Self { source, snapshot, purpose, .. } = self;
        if self.is_blank.load(Ordering::Relaxed) && refuse_incomplete(&source.server_dir()).is_ok() {
            restore::refuse_surviving_state(source, snapshot).await?;
        }

        let note = restore::replace_state(source, self.file(), snapshot, Mode::OwnCluster, *purpose).await?;
        self.is_blank.store(false, Ordering::Relaxed);
        if self.origin.servers.len() > 1 && *purpose == Purpose::Recovery {
            println!("{}", restore::OTHERS_JOIN_AGAIN);
        }
        println!("{note}");
        Ok(())
    }
}

/// All snapshots, those with the latest time in their names first.
async fn list(source: &Source, folders: &[PathBuf]) -> Result<Vec<Location>> {
    let mut all = Vec::new();
    for dir in folders {
        all.extend(skiff_backup::files(dir).into_iter().map(|name| Location::File(dir.join(name))));
    }
    if let Bucket::Configured(s3) = &source.bucket {
        let listed = s3.list().await.context("cannot list the bucket")?;
        all.extend(listed.into_iter().map(|item| Location::Bucket(item.name.into())));
    }

    all.sort_by_cached_key(|location| Reverse(Name::parse(name_of(location.path())).map(|name| name.secs)));
    Ok(all)
}

/// One candidate for each location.
async fn examine(source: &Source, locations: &[Location], secret: &str) -> Vec<Candidate> {
    let mut headers = Vec::new();
    for location in locations {
        headers.push(header(source, location, secret).await);
    }
    let unlocked = headers.iter().flatten().flatten().filter(|header| header.is_unlocked);
    let own_authorities: BTreeSet<String> = unlocked.map(|header| header.authority_hash.clone()).collect();

    let mut candidates = Vec::new();
    for (at, (location, header)) in locations.iter().zip(headers).enumerate() {
        let name = name_of(location.path()).to_owned();
        let candidate = match header {
            Err(error) => Err(error),
            Ok(Some(Header { lineage: Some(lineage), stamp, is_unlocked, .. })) => {
                Ok(candidate(Saved { name: name.clone(), lineage, stamp }, is_unlocked))
            }
            Ok(Some(header)) if own_authorities.contains(&header.authority_hash) => read_whole(source, location).await,
            // Another cluster's encryption at rest makes it unreadable.
            Ok(_) if at < STRANGERS_READ_MAX => {
                Ok(read_whole(source, location).await.unwrap_or(Candidate::Foreign { name: name.clone() }))
            }
            Ok(_) => Ok(Candidate::Foreign { name: name.clone() }),
        };
        candidates.push(candidate.unwrap_or_else(|error| Candidate::Unreadable { name, why: format!("{error:#}") }));
    }
    candidates
}

async fn header(source: &Source, location: &Location, secret: &str) -> Result<Option<Header>> {
    let Some((sealed, stamp)) = source.read_header(location).await? else { return Ok(None) };
    let is_unlocked = sealed.open(secret)?.is_some();
    Ok(Some(Header { lineage: sealed.lineage, stamp, authority_hash: sealed.authority_hash, is_unlocked }))
}

/// For the snapshots of earlier versions, whose first block has no lineage.
async fn read_whole(source: &Source, location: &Location) -> Result<Candidate> {
    let snapshot = source.read_at(location).await?;
    let lineage = Lineage::of(&snapshot.state);
    let lineage = lineage.with_context(|| format!("{} has no namespace kube-system", location.path().display()))?;
    let is_unlocked = restore::access(source, &snapshot.keys) == Access::GivenToken;
    Ok(candidate(Saved { name: name_of(location.path()).to_owned(), lineage, stamp: None }, is_unlocked))
}

fn candidate(saved: Saved, is_unlocked: bool) -> Candidate {
    if is_unlocked { Candidate::Unlocked(saved) } else { Candidate::Locked(saved) }
}

fn origin_of(snapshot: &Snapshot, file: &str) -> Origin {
    let nodes = KeyRange::resource(&NODE.resource());
    let servers = snapshot.state.range(&nodes).filter(|node| node.meta().label(SERVER_LABEL).is_some());
    let servers: Vec<(&str, &str)> = servers.map(|node| (node.key().name(), node.meta().uid())).collect();
    origin(file, &servers)
}

/// `servers` are names and UIDs. Both the prefix and the node in a snapshot's name may contain hyphens.
fn origin(file: &str, servers: &[(&str, &str)]) -> Origin {
    let series = file.rsplit_once('-').map_or("", |(series, _)| series);
    let fitting = servers.iter().filter(|(name, _)| series.ends_with(&format!("-{name}")));
    let (node, uid) = fitting.max_by_key(|(name, _)| name.len()).copied().unwrap_or_default();
    Origin {
        node: node.into(),
        node_uid: uid.into(),
        servers: servers.iter().map(|(name, _)| (*name).into()).collect(),
    }
}

fn name_of(file: &Path) -> &str {
    file.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_snapshot_tells_its_server() {
        let servers = [("1", "u1"), ("edge-1", "u2")];
        assert_eq!(origin("on-demand-edge-1-1790000000.0123456789ab.snapshot.gz", &servers).node_uid, "u2");
        assert_eq!(origin("scheduled-other-1790000000.snapshot.gz", &servers).node, "");
    }
}
