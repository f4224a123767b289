//! Keeps a node from taking the pod or Service range of another node in its network namespace.
//!
//! A node uses its ranges while its process holds the lock of its record, and as long as its bridge exists: pods outlive
//! skiff. Releases up to 0.4.0 write no record, so the routes of a bridge count too.
//!
//! Only a conflict stops a start. A failure to look for other nodes, or to write the record, is a warning.

mod conflict;
mod survey;

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use ipnet::IpNet;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

pub use conflict::Cluster;
use skiff_config::{NetworkConfig, ServerConfig};
use skiff_cri::paths::Paths;

/// In a node's directory below `/run`.
const RECORD: &str = "ranges.json";
const NAMESPACE: &str = "/proc/self/ns/net";
/// Any user can lock the namespace, and must not keep a node from starting.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_RETRY: Duration = Duration::from_millis(10);

/// Shows other nodes the ranges of this process, until it is dropped.
#[derive(Default)]
pub struct Reservation {
    locked_record: Option<File>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    data_dir: PathBuf,
    /// The inode of the network namespace. Several namespaces may share `/run`.
    namespace: u64,
    ranges: Vec<IpNet>,
}

impl Reservation {
    /// Reserves the ranges of `network` in place of earlier ones. Fails if another node uses one of them.
    pub async fn take(&mut self, data_dir: &Path, network: &NetworkConfig, cluster: Cluster) -> Result<()> {
        let _lock = lock_namespace().await;
        refuse(data_dir, network, cluster).await?;

        if let Err(error) = self.record(data_dir, network) {
            tracing::warn!("cannot record this node's ranges for other nodes on this machine: {error:#}");
        }
        Ok(())
    }

    fn record(&mut self, data_dir: &Path, network: &NetworkConfig) -> Result<()> {
        let namespace = Path::new(NAMESPACE).metadata()?.ino();
        let record = Record { data_dir: data_dir.to_owned(), namespace, ranges: ranges_of(network) };

        let file = self.locked_record.take().map_or_else(|| lock_record(data_dir), Ok)?;
        file.set_len(0)?;
        file.write_all_at(&serde_json::to_vec(&record)?, 0)?;
        self.locked_record = Some(file);
        Ok(())
    }
}

/// Fails as [`Reservation::take`] would, and changes nothing.
pub async fn check(data_dir: &Path, network: &NetworkConfig, cluster: Cluster) -> Result<()> {
    let _lock = lock_namespace().await;
    refuse(data_dir, network, cluster).await
}

/// The cluster whose ranges are in a server's own settings. `None` if the server gets them from other servers or etcd.
pub fn configured_cluster(config: &ServerConfig) -> Option<Cluster> {
    let has = |name: &str| config.data_dir.join("server").join(name).exists();
    if config.server.is_some() || has("joined.json") {
        None
    } else if has("tls") {
        config.datastore.is_none().then_some(Cluster::Existing)
    } else {
        // An empty etcd would keep the configured ranges for good.
        Some(Cluster::New)
    }
}

async fn refuse(data_dir: &Path, network: &NetworkConfig, cluster: Cluster) -> Result<()> {
    let nodes = survey::nodes(data_dir).await.unwrap_or_else(|error| {
        tracing::warn!("cannot look for other nodes on this machine: {error:#}");
        Vec::new()
    });
    conflict::refusal(&ranges_of(network), cluster, &nodes).map_or(Ok(()), |message| bail!(message))
}

fn ranges_of(network: &NetworkConfig) -> Vec<IpNet> {
    [network.cluster_cidrs.as_slice(), &network.service_cidrs].concat()
}

/// Makes nodes that start at once take turns. Unlike a lock file, the namespace leaves nothing to remove.
async fn lock_namespace() -> Option<File> {
    let file = File::open(NAMESPACE).ok()?;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    while flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK) && Instant::now() < deadline
    {
        tokio::time::sleep(LOCK_RETRY).await;
    }
    Some(file)
}

fn lock_record(data_dir: &Path) -> Result<File> {
    let run = Paths::of(data_dir).run;
    skiff_base::fs::restricted_dir(&run, 0o711)?;

    // A second process with the same data directory must leave the record of the first as it is.
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(run.join(RECORD))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::WOULDBLOCK) => bail!("another process uses {}", data_dir.display()),
        locked => locked?,
    }
    Ok(file)
}
