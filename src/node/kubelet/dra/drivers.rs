//! The registered DRA drivers: calls to them, whether they answer, and the health that they report.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::watch;

use super::proto::{ClaimId, Device, DeviceId, HealthReport, PrepareResponse, Request, UnprepareResponse};
use crate::context::Context;
use crate::plugins::{PluginInfo, RegisterError};
use skiff_cri::plugin::{CallError, Connection};

/// As upstream.
const CALL_TIMEOUT: Duration = Duration::from_secs(45);
const RECONNECT_PAUSE: Duration = Duration::from_secs(5);
/// How long a report of health holds, unless the driver says otherwise.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(30);
/// Of a driver's text. It is the API's limit for that of a device's health.
const MESSAGE_BYTES_MAX: usize = 1024;

struct Service {
    name: &'static str,
    prepare: &'static str,
    unprepare: &'static str,
}

/// The preferred first. Their messages are the same.
static SERVICES: [Service; 2] = [
    Service {
        name: "v1.DRAPlugin",
        prepare: "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodePrepareResources",
        unprepare: "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodeUnprepareResources",
    },
    Service {
        name: "v1beta1.DRAPlugin",
        prepare: "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/NodePrepareResources",
        unprepare: "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/NodeUnprepareResources",
    },
];

/// The newest last. During an update, two pods may register the same driver.
#[derive(Default)]
pub struct Drivers(watch::Sender<Vec<Registered>>);

pub struct Registered {
    name: String,
    /// In the registry.
    socket: PathBuf,
    endpoint: PathBuf,
    service: &'static Service,
    is_connected: bool,
    health: BTreeMap<DeviceId, Health>,
}

#[derive(Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// `None` if it is unknown.
    pub is_healthy: Option<bool>,
    pub message: String,
}

#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    #[error("DRA driver {0} is not registered")]
    NotRegistered(String),
    #[error("{method}: {source}")]
    Call { method: &'static str, source: CallError },
    #[error("{method} failed for ResourceClaim {claim}: {message}")]
    Refused { method: &'static str, claim: String, message: String },
    #[error("{method} skipped ResourceClaim {claim}")]
    Skipped { method: &'static str, claim: String },
}

impl Drivers {
    pub fn add(&self, socket: &Path, info: &PluginInfo) -> Result<(), RegisterError> {
        let Some(service) = SERVICES.iter().find(|it| info.supported_versions.iter().any(|name| name == it.name))
        else {
            return Err(RegisterError::Version(info.supported_versions.clone(), SERVICES[0].name));
        };
        tracing::info!(driver = info.name, "registered a DRA driver");
        let driver = Registered {
            name: info.name.clone(),
            socket: socket.to_owned(),
            endpoint: info.endpoint_or(socket),
            service,
            is_connected: true,
            health: BTreeMap::new(),
        };
        self.0.send_modify(|all| all.push(driver));
        Ok(())
    }

    pub fn remove(&self, socket: &Path) {
        self.0.send_if_modified(|all| {
            let gone: Vec<_> = all.extract_if(.., |driver| driver.socket == socket).collect();
            gone.iter().for_each(|driver| tracing::info!(driver = driver.name, "unregistered a DRA driver"));
            !gone.is_empty()
        });
    }

    pub fn subscribe(&self) -> watch::Receiver<Vec<Registered>> {
        self.0.subscribe()
    }

    /// The names of those that answer.
    pub(crate) fn connected(&self) -> BTreeSet<String> {
        self.0.borrow().iter().filter(|driver| driver.is_connected).map(|driver| driver.name.clone()).collect()
    }

    pub fn health(&self, driver: &str, pool: &str, device: &str) -> Health {
        let id = DeviceId { pool: pool.into(), name: device.into() };
        let all = self.0.borrow();
        all.iter().rev().filter(|it| it.name == driver).find_map(|it| it.health.get(&id)).cloned().unwrap_or_default()
    }

    pub async fn prepare(&self, driver: &str, claim: &ClaimId) -> Result<Vec<Device>, DriverError> {
        let method = "NodePrepareResources";
        let mut response: PrepareResponse = self.call(driver, method, |service| service.prepare, claim).await?;
        let result = response.claims.remove(&claim.uid).map(|it| (it.error, it.devices));
        outcome(method, claim, result)
    }

    pub(crate) async fn unprepare(&self, driver: &str, claim: &ClaimId) -> Result<(), DriverError> {
        let method = "NodeUnprepareResources";
        let mut response: UnprepareResponse = self.call(driver, method, |service| service.unprepare, claim).await?;
        outcome(method, claim, response.claims.remove(&claim.uid).map(|it| (it.error, ())))
    }

    async fn call<R: prost::Message + Default + 'static>(
        &self,
        driver: &str,
        method: &'static str,
        path: fn(&Service) -> &'static str,
        claim: &ClaimId,
    ) -> Result<R, DriverError> {
        let (endpoint, service) = {
            let all = self.0.borrow();
            let newest = all.iter().filter(|it| it.name == driver).max_by_key(|it| it.is_connected);
            newest
                .map(|it| (it.endpoint.clone(), it.service))
                .ok_or_else(|| DriverError::NotRegistered(driver.into()))?
        };
        let failed = |source| DriverError::Call { method, source };
        let connection = Connection::open(&endpoint).await.map_err(failed)?;
        connection.call(path(service), Request { claims: vec![claim.clone()] }, CALL_TIMEOUT).await.map_err(failed)
    }

    fn report(&self, socket: &Path, is_connected: bool, health: BTreeMap<DeviceId, Health>) {
        self.0.send_if_modified(|all| {
            let Some(driver) = all.iter_mut().find(|driver| driver.socket == socket) else { return false };
            let has_changed = driver.is_connected != is_connected || driver.health != health;
            driver.is_connected = is_connected;
            driver.health = health;
            has_changed
        });
    }
}

/// `result` is the driver's error text for the claim, and its answer.
fn outcome<T>(method: &'static str, claim: &ClaimId, result: Option<(String, T)>) -> Result<T, DriverError> {
    let claim = claim.name.clone();
    match result {
        Some((error, answer)) if error.is_empty() => Ok(answer),
        Some((error, _)) => Err(DriverError::Refused { method, claim, message: shortened(error) }),
        None => Err(DriverError::Skipped { method, claim }),
    }
}

fn shortened(mut message: String) -> String {
    message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
    message
}

/// Follows the driver that has registered at `socket` for ever. Returns at once if that is no DRA driver.
pub async fn monitor(ctx: &Context, socket: &Path) {
    let drivers = &ctx.dra_drivers;
    let endpoint = drivers.0.borrow().iter().find(|driver| driver.socket == socket).map(|it| it.endpoint.clone());
    let Some(endpoint) = endpoint else { return };
    loop {
        // A driver that has crashed leaves its socket behind.
        let connection = Connection::open(&endpoint).await;
        drivers.report(socket, connection.is_ok(), BTreeMap::new());

        if let Ok(connection) = connection
            && let Ok(reports) = connection.watch("/v1alpha1.DRAResourceHealth/NodeWatchResources").await
        {
            follow_health(ctx, socket, reports).await;
            drivers.report(socket, true, BTreeMap::new());
        }
        tokio::time::sleep(RECONNECT_PAUSE).await;
    }
}

async fn follow_health(ctx: &Context, socket: &Path, mut reports: tonic::Streaming<HealthReport>) {
    let mut known: BTreeMap<DeviceId, (Health, Duration)> = BTreeMap::new();
    loop {
        let next_expiry = known.values().map(|(_, expiry)| expiry.saturating_sub(ctx.clock.elapsed())).min();
        let devices = match tokio::time::timeout(next_expiry.unwrap_or(Duration::MAX), reports.message()).await {
            Ok(Ok(Some(report))) => report.devices,
            Ok(_) => return,
            Err(_) => Vec::new(),
        };

        let now = ctx.clock.elapsed();
        for report in devices {
            let is_healthy = matches!(report.health, 1 | 2).then_some(report.health == 1);
            let seconds = u32::try_from(report.timeout_seconds).ok().filter(|seconds| *seconds > 0);
            let expiry = now + seconds.map_or(HEALTH_TIMEOUT, |seconds| Duration::from_secs(seconds.into()));
            known.extend(
                report.device.map(|id| (id, (Health { is_healthy, message: shortened(report.message) }, expiry))),
            );
        }
        known.retain(|_, (_, expiry)| *expiry > now);
        ctx.dra_drivers.report(
            socket,
            true,
            known.iter().map(|(id, (health, _))| (id.clone(), health.clone())).collect(),
        );
    }
}
