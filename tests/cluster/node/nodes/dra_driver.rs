//! A DRA driver that prepares the device `a` for every claim, and notes its calls.

use std::path::Path;
use std::sync::{Arc, Mutex};

use prost::Message;
use skiff_kubelet::dra::proto::{
    Device, DeviceHealth, DeviceId, HealthReport, PrepareResponse, Prepared, Request, UnprepareResponse, Unprepared,
};
use skiff_kubelet::plugins::PluginInfo;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::grpc;

pub const NAME: &str = "dra.skiff.test";

/// Dropping it leaves its socket behind, as a crash would.
pub struct Driver {
    _runtime: Runtime,
    state: Arc<Mutex<State>>,
    pub is_healthy: watch::Sender<bool>,
}

#[derive(Default)]
struct State {
    /// Those that succeeded, as `prepare CLAIM` or `unprepare CLAIM`.
    calls: Vec<String>,
    error: String,
}

impl Driver {
    pub fn start(kubelet: &Path) -> Self {
        let socket = kubelet.join("plugins_registry/dra.sock");
        let _ = std::fs::remove_file(&socket);
        let state = Arc::new(Mutex::new(State::default()));
        let (is_healthy, health) = watch::channel(true);

        let shared = state.clone();
        let runtime = grpc::serve(&socket, move |method, request| match method {
            "NodeWatchResources" => grpc::following(health.clone(), |is_healthy| report(*is_healthy)),
            method => grpc::one(shared.lock().unwrap().answer(method, request)),
        });
        Self { _runtime: runtime, state, is_healthy }
    }

    /// An empty error ends the failure.
    pub fn fail_with(&self, error: &str) {
        self.state.lock().unwrap().error = error.into();
    }

    pub fn calls(&self) -> Vec<String> {
        self.state.lock().unwrap().calls.clone()
    }
}

impl State {
    fn answer(&mut self, method: &str, request: &[u8]) -> Vec<u8> {
        let error = self.error.clone();
        let mut note = |verb: &str| {
            let claim = Request::decode(request).unwrap().claims.remove(0);
            self.calls.extend(self.error.is_empty().then(|| format!("{verb} {}", claim.name)));
            claim.uid
        };
        match method {
            "GetInfo" => {
                let supported_versions = vec!["v1beta1.DRAPlugin".into(), "v1.DRAPlugin".into()];
                PluginInfo { kind: "DRAPlugin".into(), name: NAME.into(), supported_versions, ..Default::default() }
                    .encode_to_vec()
            }
            "NotifyRegistrationStatus" => Vec::new(),
            "NodePrepareResources" => {
                let devices = vec![Device { pool: "n1".into(), name: "a".into(), ..Device::default() }];
                PrepareResponse { claims: [(note("prepare"), Prepared { devices, error })].into() }.encode_to_vec()
            }
            "NodeUnprepareResources" => {
                UnprepareResponse { claims: [(note("unprepare"), Unprepared { error })].into() }.encode_to_vec()
            }
            other => panic!("unexpected call {other}"),
        }
    }
}

fn report(is_healthy: bool) -> Vec<u8> {
    let device = Some(DeviceId { pool: "n1".into(), name: "a".into() });
    let health =
        DeviceHealth { device, health: if is_healthy { 1 } else { 2 }, timeout_seconds: 3600, ..Default::default() };
    HealthReport { devices: vec![health] }.encode_to_vec()
}
