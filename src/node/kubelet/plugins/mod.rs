//! Plugin registration: each socket in `plugins_registry` is asked what it is, and told whether it was accepted.
//!
//! A plugin is registered for as long as its socket exists. A device plugin is for as long as it answers.

mod authority;
pub(crate) mod layout;
pub mod server;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{AbortHandle, abortable};
use futures_util::stream::FuturesUnordered;

use crate::context::Context;
use crate::{csi, devices, dra};
use skiff_base::backoff::Backoff;
use skiff_base::watch::{Watch, WatchFlags};
use skiff_cri::plugin::REGISTRY;
use skiff_cri::plugin::{CallError, Connection, Empty};

const TIMEOUT: Duration = Duration::from_secs(10);
/// A socket exists a moment before it listens.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(120));
/// Failures before the first warning.
const QUIET_FAILURES: u32 = 5;
const DEPTH_MAX: usize = 4;

#[derive(Clone, PartialEq, prost::Message)]
pub struct PluginInfo {
    #[prost(string, tag = "1")]
    pub kind: String,
    #[prost(string, tag = "2")]
    pub name: String,
    /// The socket of its service. Empty if that is the one in the registry.
    #[prost(string, tag = "3")]
    pub endpoint: String,
    #[prost(string, repeated, tag = "4")]
    pub supported_versions: Vec<String>,
}

impl PluginInfo {
    pub(crate) fn endpoint_or(&self, socket: &Path) -> PathBuf {
        match self.endpoint.trim_start_matches("unix://") {
            "" => socket.to_owned(),
            path => path.into(),
        }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct RegistrationStatus {
    #[prost(bool, tag = "1")]
    pub plugin_registered: bool,
    #[prost(string, tag = "2")]
    pub error: String,
}

#[derive(Debug, thiserror::Error)]
pub enum RegisterError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("skiff does not support plugins of type {0:?}")]
    Kind(String),
    #[error("the plugin supports the versions {0:?}, but skiff requires {1}")]
    Version(Vec<String>, &'static str),
    #[error("cannot offer the resource {0:?}: {1}")]
    Resource(String, &'static str),
    #[error(transparent)]
    Node(#[from] skiff_volumes::csi::node_info::PublishError),
}

/// Tells a socket from a new one at the same path: inode, and time of creation.
type Identity = (u64, i64, i64);

pub async fn run(ctx: &Context) {
    let dir = ctx.paths.kubelet.join(REGISTRY);
    let mut known: BTreeMap<PathBuf, (Identity, AbortHandle)> = BTreeMap::new();
    let mut registrations = FuturesUnordered::new();
    loop {
        let mut watch = Watch::new();
        let mut sockets = BTreeMap::new();
        let scanned = fs::create_dir_all(&dir).and_then(|()| scan(&dir, DEPTH_MAX, &mut watch, &mut sockets));

        // A directory that cannot be read says nothing about the plugins.
        if scanned.is_ok() {
            let is_gone = |path: &PathBuf, (identity, _): &mut (Identity, _)| sockets.get(path) != Some(identity);
            for (socket, (_, registration)) in known.extract_if(.., is_gone) {
                registration.abort();
                unregister(ctx, &socket);
            }
        }
        for (socket, identity) in sockets {
            known.entry(socket.clone()).or_insert_with(|| {
                let (registration, handle) = abortable(register_patiently(ctx, socket));
                registrations.push(registration);
                (identity, handle)
            });
        }

        let mut changed = std::pin::pin!(async {
            match scanned {
                Ok(()) => watch.changed().await,
                Err(_) => tokio::time::sleep(TIMEOUT).await,
            }
        });
        loop {
            tokio::select! {
                () = &mut changed => break,
                Some(_) = registrations.next() => (),
            }
        }
    }
}

/// Collects the sockets below `dir`.
fn scan(dir: &Path, depth: usize, watch: &mut Watch, sockets: &mut BTreeMap<PathBuf, Identity>) -> io::Result<()> {
    watch.add(dir, WatchFlags::empty());
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let Ok(meta) = entry.metadata() else { continue };
        if entry.file_name().as_encoded_bytes().starts_with(b".") {
            continue;
        }
        if meta.file_type().is_socket() {
            sockets.insert(entry.path(), (meta.ino(), meta.mtime(), meta.mtime_nsec()));
        } else if meta.is_dir() && depth > 0 {
            scan(&entry.path(), depth - 1, watch, sockets)?;
        }
    }
    Ok(())
}

async fn register_patiently(ctx: &Context, socket: PathBuf) {
    for failures in 1.. {
        let Err(error) = register(ctx, &socket).await else {
            skiff_volumes::csi::allocatable::monitor(&ctx.volumes, &socket).await;
            return dra::drivers::monitor(ctx, &socket).await;
        };
        unregister(ctx, &socket);

        let is_hopeless =
            matches!(error, RegisterError::Kind(_) | RegisterError::Version(..) | RegisterError::Resource(..));
        if is_hopeless || failures == QUIET_FAILURES {
            tracing::warn!(socket = %socket.display(), %error, "cannot register a plugin");
        }
        if is_hopeless {
            return;
        }
        tokio::time::sleep(RETRY.delay(failures)).await;
    }
}

fn unregister(ctx: &Context, socket: &Path) {
    ctx.volumes.csi_drivers.remove(socket);
    ctx.dra_drivers.remove(socket);
}

async fn register(ctx: &Context, socket: &Path) -> Result<(), RegisterError> {
    let connection = Connection::open(socket).await?;
    let info: PluginInfo = connection.call("/pluginregistration.Registration/GetInfo", Empty {}, TIMEOUT).await?;

    let result = match info.kind.as_str() {
        "CSIPlugin" => csi::register(ctx, socket, &info).await,
        "DRAPlugin" => ctx.dra_drivers.add(socket, &info),
        "DevicePlugin" => {
            devices::plugins::register(ctx, &info.endpoint_or(socket), &info.name, &info.supported_versions).await
        }
        _ => Err(RegisterError::Kind(info.kind)),
    };

    // A registrar that is refused exits with the reason in its log.
    let error = result.as_ref().err().map(RegisterError::to_string).unwrap_or_default();
    let status = RegistrationStatus { plugin_registered: result.is_ok(), error };
    let method = "/pluginregistration.Registration/NotifyRegistrationStatus";
    let notified = connection.call::<_, Empty>(method, status, TIMEOUT).await;
    result.and(notified.map(drop).map_err(RegisterError::from))
}
