//! A device plugin with the devices `a` and `b`. A container finds its own in the variable `DEVICES`.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body, Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use skiff::kubelet::devices::proto::{
    Access, AllocateResponse, ContainerIds, Device, DeviceList, DeviceSpec, RegisterRequest,
};
use skiff::kubelet::plugins::connection::{CallError, Connection, Empty};
use tokio::runtime::Runtime;
use tokio::sync::watch;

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
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let path = kubelet.join("device-plugins").join(socket);
        let listener = runtime.block_on(async { tokio::net::UnixListener::bind(path).unwrap() });

        let (broken, receiver) = watch::channel(String::new());
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let receiver = receiver.clone();
                let service = hyper::service::service_fn(move |request| answer(receiver.clone(), request));
                let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
            }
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

async fn answer(
    mut broken: watch::Receiver<String>,
    request: Request<Incoming>,
) -> Result<Response<impl Body<Data = Bytes, Error = Infallible>>, Infallible> {
    let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
    let body = request.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();

    let messages = match method.as_str() {
        "GetDevicePluginOptions" => stream::iter([Vec::new()]).boxed(),
        "Allocate" => stream::iter([allocate(&ContainerIds::decode(&body[5..]).unwrap())]).boxed(),
        "ListAndWatch" => {
            broken.mark_changed();
            let next = |mut broken: watch::Receiver<String>| async move {
                broken.changed().await.ok()?;
                let devices = list(&broken.borrow_and_update());
                Some((devices, broken))
            };
            stream::unfold(broken, next).boxed()
        }
        other => panic!("unexpected call {other}"),
    };

    let framed = |message: Vec<u8>| [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat();
    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
    let frames = messages.map(move |message| Frame::data(Bytes::from(framed(message))));
    let body = StreamBody::new(frames.chain(stream::iter([Frame::trailers(trailers)])).map(Ok));
    Ok(Response::builder().header("content-type", "application/grpc").body(body).unwrap())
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
