//! A device plugin with the devices `a` and `b`. A container finds its own in the variable `DEVICES`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use prost::Message;
use skiff_cri::plugin::{CallError, Connection, Empty};
use skiff_kubelet::devices::proto::{
    Access, AllocateResponse, ContainerIds, Device, DeviceList, DeviceSpec, RegisterRequest,
};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::grpc;

pub const RESOURCE: &str = "skiff.test/widget";

/// Dropping it closes all connections, as a crash would.
pub struct Plugin {
    runtime: Runtime,
    kubelet: PathBuf,
    /// The ID of the device that is unhealthy.
    pub broken: watch::Sender<String>,
}

impl Plugin {
    /// It listens on `socket` in the kubelet's directory, but is not registered yet.
    pub fn start(kubelet: &Path, socket: &str) -> Self {
        let (broken, receiver) = watch::channel(String::new());
        let runtime = grpc::serve(&kubelet.join("device-plugins").join(socket), move |method, request| match method {
            "GetDevicePluginOptions" => grpc::one(Vec::new()),
            "Allocate" => grpc::one(allocate(&ContainerIds::decode(request).unwrap())),
            "ListAndWatch" => grpc::following(receiver.clone(), |broken| list(broken)),
            other => panic!("unexpected call {other}"),
        });
        Self { runtime, kubelet: kubelet.to_owned(), broken }
    }

    pub fn register(&self, socket: &str, resource: &str) -> Result<Empty, CallError> {
        let request =
            RegisterRequest { version: "v1beta1".into(), endpoint: socket.into(), resource_name: resource.into() };
        self.call("device-plugins", "/v1beta1.Registration/Register", request)
    }

    /// Calls the kubelet's socket in `dir`.
    pub fn call<Q, R>(&self, dir: &str, method: &'static str, request: Q) -> Result<R, CallError>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        let socket = self.kubelet.join(dir).join("kubelet.sock");
        self.runtime
            .block_on(async { Connection::open(&socket).await?.call(method, request, Duration::from_secs(60)).await })
    }
}

fn list(broken: &str) -> Vec<u8> {
    let device = |id: &str| Device {
        id: id.into(),
        health: if id == broken { "Unhealthy" } else { "Healthy" }.into(),
        topology: None,
    };
    DeviceList { devices: vec![device("a"), device("b")] }.encode_to_vec()
}

fn allocate(request: &ContainerIds) -> Vec<u8> {
    let envs = [("DEVICES".to_owned(), request.containers[0].ids.join(","))].into();
    let node =
        DeviceSpec { container_path: "/dev/widget".into(), host_path: "/dev/zero".into(), permissions: "r".into() };
    AllocateResponse { containers: vec![Access { envs, devices: vec![node], ..Access::default() }] }.encode_to_vec()
}
