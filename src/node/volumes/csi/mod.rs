//! CSI on the node: the registered drivers, and the calls that stage, publish, expand and measure their volumes.

pub mod allocatable;
mod expand;
pub mod node_info;
mod operation;
pub mod proto;
pub mod publish;
mod request;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use self::proto::{Capabilities, NodeInfo};
use crate::context::Context;
use skiff_cri::plugin::{CallError, Connection, Empty, REGISTRY};

/// Of every call, as upstream.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// The registered drivers, the newest last. During an update, two pods may register the same one.
#[derive(Default)]
pub struct Drivers(watch::Sender<Vec<Registered>>);

#[derive(Clone)]
pub struct Registered {
    pub name: String,
    /// In the registry.
    pub socket: PathBuf,
    pub endpoint: PathBuf,
    pub info: NodeInfo,
}

/// A connection to a driver.
#[derive(Clone)]
pub(crate) struct Driver {
    connection: Arc<Connection>,
    endpoint: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum CsiError {
    #[error(
        "driver name {driver} not found in the list of registered CSI drivers; its pod on this node must create a socket in {}",
        registry.display()
    )]
    NotRegistered { driver: String, registry: PathBuf },
    #[error("{method}: {source}")]
    Call { method: &'static str, source: CallError },
    #[error(
        "volume mode {mode:?} not supported by driver {driver}: its CSIDriver must list it in volumeLifecycleModes"
    )]
    LifecycleMode { driver: String, mode: &'static str },
    #[error(
        "the driver has not answered an earlier call for this volume: if this lasts, see the log of its pod on this node"
    )]
    Pending,
    #[error("cannot record the call in {}: {source}", path.display())]
    Record { path: PathBuf, source: std::io::Error },
}

impl Drivers {
    pub fn remove(&self, socket: &Path) {
        self.0.send_if_modified(|all| {
            let gone: Vec<_> = all.extract_if(.., |driver| driver.socket == socket).collect();
            gone.iter().for_each(|driver| tracing::info!(driver = driver.name, "unregistered a CSI driver"));
            !gone.is_empty()
        });
    }

    pub fn subscribe(&self) -> watch::Receiver<Vec<Registered>> {
        self.0.subscribe()
    }

    /// One for each name.
    fn current(&self) -> Vec<Registered> {
        let mut all: Vec<Registered> = self.0.borrow().iter().rev().cloned().collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all.dedup_by(|a, b| a.name == b.name);
        all
    }

    fn endpoint(&self, name: &str) -> Option<PathBuf> {
        self.0.borrow().iter().rfind(|driver| driver.name == name).map(|driver| driver.endpoint.clone())
    }
}

/// Announces a driver in the node's objects, then lets volumes use it.
pub async fn add(ctx: &Context, driver: Registered) -> Result<(), node_info::PublishError> {
    node_info::add(ctx, &driver).await?;
    tracing::info!(driver = driver.name, "registered a CSI driver");
    ctx.csi_drivers.0.send_modify(|all| {
        all.retain(|other| other.socket != driver.socket);
        all.push(driver);
    });
    Ok(())
}

impl Driver {
    pub async fn connect(ctx: &Context, name: &str) -> Result<Self, CsiError> {
        let missing = || CsiError::NotRegistered { driver: name.to_owned(), registry: ctx.plugin_root.join(REGISTRY) };
        let endpoint = ctx.csi_drivers.endpoint(name).ok_or_else(missing)?;
        let connection =
            Connection::open(&endpoint).await.map_err(|source| CsiError::Call { method: "connect", source })?;
        Ok(Self { connection: Arc::new(connection), endpoint })
    }

    pub async fn capabilities(&self) -> Result<Capabilities, CsiError> {
        self.call("/csi.v1.Node/NodeGetCapabilities", Empty {}).await
    }

    pub async fn call<Q, R>(&self, path: &'static str, request: Q) -> Result<R, CsiError>
    where
        Q: prost::Message + 'static,
        R: prost::Message + Default + 'static,
    {
        let method = path.rsplit('/').next().unwrap_or(path);
        self.connection.call(path, request, TIMEOUT).await.map_err(|source| CsiError::Call { method, source })
    }
}

impl CsiError {
    fn code(&self) -> Option<tonic::Code> {
        match self {
            Self::Call { source, .. } => Some(source.code),
            Self::NotRegistered { .. } | Self::LifecycleMode { .. } | Self::Pending | Self::Record { .. } => None,
        }
    }

    fn is_final(&self) -> bool {
        match self {
            Self::Call { source, .. } => source.is_final(),
            Self::NotRegistered { .. } | Self::LifecycleMode { .. } => true,
            Self::Pending | Self::Record { .. } => false,
        }
    }
}
