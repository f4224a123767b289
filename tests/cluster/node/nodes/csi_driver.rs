//! A CSI driver and its registrar on one socket. A volume is a directory, staged and published by bind mounts.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::{StreamExt, stream};
use nix::mount::{MsFlags, mount, umount};
use prost::Message;
use skiff_kubelet::plugins::{PluginInfo, RegistrationStatus};
use skiff_volumes::csi::proto::{
    Capabilities, Capability, Enumerated, ExpandRequest, NodeInfo, PublishRequest, ServiceCapability, StageRequest,
    Topology, Unit, VolumeAt, VolumeStats, VolumeUsage,
};
use skiff_volumes::mounts::is_mounted;

use super::grpc::{self, Reply};

pub const NAME: &str = "csi.skiff.test";

pub struct Driver {
    state: Arc<Mutex<State>>,
    socket: PathBuf,
    /// Dropping it closes all connections, as a crash would.
    runtime: Option<tokio::runtime::Runtime>,
}

#[derive(Default)]
pub struct State {
    /// Has a directory for each volume.
    data: PathBuf,
    pub is_registered: bool,
    /// `METHOD VOLUME` of the calls that have succeeded.
    pub calls: Vec<String>,
    /// For these calls.
    pub faults: BTreeMap<String, Fault>,
    /// The calls that have met [`Fault::Hang`].
    pub hanging: Vec<String>,
    pub staged: Vec<StageRequest>,
    pub published: Vec<PublishRequest>,
    pub expanded: Vec<ExpandRequest>,
}

#[derive(Clone, Copy)]
pub enum Fault {
    Code(u8),
    /// Until the fault is removed.
    Hang,
}

impl Driver {
    pub fn start(kubelet: &Path, data: &Path) -> Self {
        let state = Arc::new(Mutex::new(State { data: data.to_owned(), ..State::default() }));
        let socket = kubelet.join("plugins_registry/test.sock");
        let mut driver = Self { state, socket, runtime: None };
        driver.restart();
        driver
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Leaves the socket behind.
    pub fn crash(&mut self) {
        self.runtime = None;
        self.state().is_registered = false;
    }

    pub fn uninstall(&mut self) {
        self.crash();
        fs::remove_file(&self.socket).unwrap();
    }

    pub fn restart(&mut self) {
        self.crash();
        fs::create_dir_all(self.socket.parent().unwrap()).unwrap();
        let _ = fs::remove_file(&self.socket);

        let state = self.state.clone();
        let answer = move |method: &str, message: &[u8]| answer(&state, method, message);
        self.runtime = Some(grpc::serve_fallible(&self.socket, answer));
    }
}

fn answer(shared: &Arc<Mutex<State>>, method: &str, message: &[u8]) -> Reply {
    // Every request about a volume begins with its ID.
    let call = format!("{method} {}", VolumeId::decode(message).unwrap_or_default().id);
    let mut state = shared.lock().unwrap();
    match state.faults.get(&call) {
        Some(Fault::Hang) => {
            state.hanging.push(call.clone());
            // As with a real driver, the work goes on without its caller.
            let work = tokio::spawn(finish_later(shared.clone(), call, message.to_vec()));
            Ok(stream::once(work).map(Result::unwrap_or_default).boxed())
        }
        Some(&Fault::Code(code)) => Err((code, format!("fault-{code}."))),
        None => {
            let reply = state.execute(method, message);
            state.calls.push(call);
            Ok(grpc::one(reply))
        }
    }
}

async fn finish_later(state: Arc<Mutex<State>>, call: String, message: Vec<u8>) -> Vec<u8> {
    while state.lock().unwrap().faults.contains_key(&call) {
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    let mut state = state.lock().unwrap();
    let reply = state.execute(call.split(' ').next().unwrap(), &message);
    state.calls.push(call);
    reply
}

#[derive(Message)]
struct VolumeId {
    #[prost(string, tag = "1")]
    id: String,
}

impl State {
    fn execute(&mut self, method: &str, message: &[u8]) -> Vec<u8> {
        match method {
            "GetInfo" => {
                let supported_versions = vec!["1.0.0".into()];
                let info =
                    PluginInfo { kind: "CSIPlugin".into(), name: NAME.into(), endpoint: "".into(), supported_versions };
                return info.encode_to_vec();
            }
            "NodeGetInfo" => {
                let accessible_topology = Some(Topology { segments: [("skiff.test/rack".into(), "a".into())].into() });
                return NodeInfo { node_id: "id-1".into(), max_volumes_per_node: 9, accessible_topology }
                    .encode_to_vec();
            }
            "NodeGetCapabilities" => {
                let all = [Capability::StageUnstage, Capability::VolumeStats, Capability::Expand];
                let capabilities =
                    all.map(|it| ServiceCapability { rpc: Some(Enumerated { value: it as i32 }) }).into();
                return Capabilities { capabilities }.encode_to_vec();
            }
            "NodeGetVolumeStats" => {
                let usage = vec![VolumeUsage { available: 3, total: 12345, used: 4, unit: Unit::Bytes as i32 }];
                return VolumeStats { usage }.encode_to_vec();
            }
            "NotifyRegistrationStatus" => {
                self.is_registered = RegistrationStatus::decode(message).unwrap().plugin_registered
            }
            "NodeStageVolume" => {
                let request = StageRequest::decode(message).unwrap();
                bind(&self.data.join(&request.volume_id), request.staging_target_path.as_ref());
                self.staged.push(request);
            }
            "NodePublishVolume" => {
                let request = PublishRequest::decode(message).unwrap();
                let source = match request.staging_target_path.as_str() {
                    "" => self.data.join("inline"),
                    staged => staged.into(),
                };
                bind(&source, request.target_path.as_ref());
                self.published.push(request);
            }
            "NodeUnpublishVolume" | "NodeUnstageVolume" => {
                let path = PathBuf::from(VolumeAt::decode(message).unwrap().path);
                if is_mounted(&path).unwrap() {
                    umount(&path).unwrap();
                }
            }
            "NodeExpandVolume" => self.expanded.push(ExpandRequest::decode(message).unwrap()),
            other => panic!("unexpected call {other}"),
        }
        Vec::new()
    }

    /// The methods that were called for a volume, without those for statistics.
    pub fn history(&self, volume: &str) -> String {
        let own = self
            .calls
            .iter()
            .filter_map(|call| call.strip_suffix(volume)?.strip_suffix("Volume ")?.strip_prefix("Node"));
        own.collect::<Vec<_>>().join(" ")
    }
}

fn bind(from: &Path, to: &Path) {
    if !is_mounted(to).unwrap() {
        [from, to].iter().for_each(|dir| fs::create_dir_all(dir).unwrap());
        mount(Some(from), to, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
    }
}
