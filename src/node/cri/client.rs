//! A client for the Container Runtime Interface (CRI v1).
//!
//! Errors contain the runtime's message, which is shown in events and container statuses.

use std::error::Error as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_cri::v1::image_service_client::ImageServiceClient;
use k8s_cri::v1::runtime_service_client::RuntimeServiceClient;
use k8s_cri::v1::{self as cri, *};
use tonic::transport::Channel;

use super::metrics::RuntimeCall;
use skiff_object::StringMap;

/// Limit for lists of all containers of a node.
const MESSAGE_BYTES_MAX: usize = 32 << 20;

/// Timeout of calls without their own.
const CALL_LIMIT: Duration = Duration::from_secs(120);
/// Ten years. A pod may ask for more than gRPC's header or the runtime's 64-bit nanoseconds can hold.
const WAIT_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);
/// How Go words a timeout.
const DEADLINE_EXCEEDED: &str = "context deadline exceeded";

#[derive(Debug, thiserror::Error)]
pub enum CriError {
    #[error("cannot connect to the container runtime at {}", path.display())]
    Connect { path: PathBuf, source: tonic::transport::Error },
    /// Formatted like errors of Go's gRPC, which users match on.
    #[error("rpc error: code = {} desc = {}", code_name(.0.code()), .0.message())]
    Call(Box<tonic::Status>),
}

impl CriError {
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Call(status) if status.code() == tonic::Code::NotFound)
    }

    /// Whether the call timed out. containerd 1.6 returns no status code for this.
    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::Call(status) if status.code() == tonic::Code::DeadlineExceeded
            || status.message().ends_with(DEADLINE_EXCEEDED))
    }

    /// The runtime's message without the status code.
    pub fn message(&self) -> String {
        match self {
            Self::Call(status) => status.message().to_owned(),
            Self::Connect { .. } => self.to_string(),
        }
    }
}

impl From<tonic::Status> for CriError {
    fn from(status: tonic::Status) -> Self {
        let is_late = has_expired(&status);
        Self::Call(Box::new(if is_late { tonic::Status::deadline_exceeded(DEADLINE_EXCEEDED) } else { status }))
    }
}

/// Whether the call has reached its deadline in this process. tonic reports that as `Cancelled`, like a lost connection.
pub(crate) fn has_expired(status: &tonic::Status) -> bool {
    std::iter::successors(status.source(), |&error| error.source()).any(|error| error.is::<tonic::TimeoutExpired>())
}

/// The name of the code in Go's gRPC.
fn code_name(code: tonic::Code) -> String {
    format!("{code:?}")
}

pub type CriResult<T> = Result<T, CriError>;

/// A connection to the runtime, which reconnects automatically.
#[derive(Clone)]
pub struct Cri {
    runtime: RuntimeServiceClient<Channel>,
    images: ImageServiceClient<Channel>,
    channel: Channel,
}

/// Makes a call, waits for its result up to a limit, and updates the metrics.
macro_rules! call {
    ($service:expr, $rpc:ident($request:expr)) => {
        call!($service, $rpc($request), CALL_LIMIT)
    };
    ($service:expr, $rpc:ident($request:expr), $limit:expr) => {{
        let mut request = tonic::Request::new($request);
        // A newer gRPC server resets the stream at its deadline, which looks like a lost connection. So ours comes first.
        request.set_timeout($limit + Duration::from_secs(1));

        let call = RuntimeCall::start(stringify!($rpc));
        let answer = tokio::time::timeout($limit, $service.clone().$rpc(request)).await;
        call.end(answer.unwrap_or_else(|_| Err(tonic::Status::deadline_exceeded(DEADLINE_EXCEEDED))))
    }};
}

/// Generates methods for simple calls.
macro_rules! calls {
    ($($(#[$doc:meta])* $name:ident($service:ident . $rpc:ident, $request:ident { $($field:ident: $type:ty),* }) -> $answer:ty = $take:expr;)*) => {
        $($(#[$doc])*
        pub async fn $name(&self, $($field: $type),*) -> CriResult<$answer> {
            let request = $request { $($field: $field.into()),* };
            let answer = call!(self.$service, $rpc(request))?.into_inner();
            Ok($take(answer))
        })*
    };
}

/// Connects to a runtime's Unix socket. The channel reconnects automatically.
pub async fn dial(socket: &Path) -> Result<tonic::transport::Channel, tonic::transport::Error> {
    containerd_client::connect(socket).await
}

fn done<T>(_: T) {}

impl Cri {
    /// Connects to the unix socket at `path`.
    pub async fn connect(path: PathBuf) -> CriResult<Self> {
        let channel = dial(&path).await.map_err(|source| CriError::Connect { path, source })?;
        let runtime = RuntimeServiceClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let images = ImageServiceClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        Ok(Self { runtime, images, channel })
    }

    /// The underlying channel, for containerd's own API.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    calls! {
        version(runtime.version, VersionRequest { version: &str }) -> VersionResponse = |answer| answer;
        status(runtime.status, StatusRequest { verbose: bool }) -> StatusResponse = |answer| answer;
        stop_sandbox(runtime.stop_pod_sandbox, StopPodSandboxRequest { pod_sandbox_id: &str }) -> () = done;
        remove_sandbox(runtime.remove_pod_sandbox, RemovePodSandboxRequest { pod_sandbox_id: &str }) -> () = done;
        create_container(runtime.create_container, CreateContainerRequest {
            pod_sandbox_id: &str, config: ContainerConfig, sandbox_config: PodSandboxConfig
        }) -> String = |answer: CreateContainerResponse| answer.container_id;
        start_container(runtime.start_container, StartContainerRequest { container_id: &str }) -> () = done;
        remove_container(runtime.remove_container, RemoveContainerRequest { container_id: &str }) -> () = done;
        reopen_log(runtime.reopen_container_log, ReopenContainerLogRequest { container_id: &str }) -> () = done;
        exec(runtime.exec, ExecRequest {
            container_id: &str, cmd: Vec<String>, tty: bool, stdin: bool, stdout: bool, stderr: bool
        }) -> String = |answer: ExecResponse| answer.url;
        attach(runtime.attach, AttachRequest {
            container_id: &str, stdin: bool, tty: bool, stdout: bool, stderr: bool
        }) -> String = |answer: AttachResponse| answer.url;
        port_forward(runtime.port_forward, PortForwardRequest { pod_sandbox_id: &str, port: Vec<i32> })
            -> String = |answer: PortForwardResponse| answer.url;
        runtime_config(runtime.runtime_config, RuntimeConfigRequest { }) -> RuntimeConfigResponse = |answer| answer;
        remove_image(images.remove_image, RemoveImageRequest { image: ImageSpec }) -> () = done;
        image_filesystems(images.image_fs_info, ImageFsInfoRequest { }) -> ImageFsInfoResponse = |answer| answer;
    }

    /// Creates and starts a sandbox, including its network.
    pub async fn run_sandbox(&self, config: PodSandboxConfig, runtime_handler: &str) -> CriResult<String> {
        let request = RunPodSandboxRequest { config: Some(config), runtime_handler: runtime_handler.into() };
        Ok(call!(self.runtime, run_pod_sandbox(request), CALL_LIMIT * 2)?.into_inner().pod_sandbox_id)
    }

    pub async fn sandbox(&self, id: &str) -> CriResult<Option<PodSandboxStatus>> {
        let request = PodSandboxStatusRequest { pod_sandbox_id: id.into(), verbose: false };
        match call!(self.runtime, pod_sandbox_status(request)) {
            Ok(answer) => Ok(answer.into_inner().status),
            Err(status) if status.code() == tonic::Code::NotFound => Ok(None),
            Err(status) => Err(status.into()),
        }
    }

    /// Lists sandboxes with these labels.
    pub async fn sandboxes(&self, labels: &StringMap) -> CriResult<Vec<PodSandbox>> {
        let filter = PodSandboxFilter { label_selector: as_hash(labels), ..Default::default() };
        let request = ListPodSandboxRequest { filter: Some(filter) };
        Ok(call!(self.runtime, list_pod_sandbox(request))?.into_inner().items)
    }

    /// Lists containers with these labels.
    pub async fn containers(&self, labels: &StringMap) -> CriResult<Vec<cri::Container>> {
        let filter = ContainerFilter { label_selector: as_hash(labels), ..Default::default() };
        let request = ListContainersRequest { filter: Some(filter) };
        Ok(call!(self.runtime, list_containers(request))?.into_inner().containers)
    }

    pub async fn container(&self, id: &str) -> CriResult<Option<cri::ContainerStatus>> {
        let request = ContainerStatusRequest { container_id: id.into(), verbose: false };
        match call!(self.runtime, container_status(request)) {
            Ok(answer) => Ok(answer.into_inner().status),
            Err(status) if status.code() == tonic::Code::NotFound => Ok(None),
            Err(status) => Err(status.into()),
        }
    }

    /// Sends the stop signal, then SIGKILL after `grace_seconds`. Succeeds if the container does not exist.
    pub async fn stop_container(&self, id: &str, grace_seconds: i64) -> CriResult<()> {
        let grace_seconds = grace_seconds.clamp(0, WAIT_MAX.as_secs() as i64);
        let request = StopContainerRequest { container_id: id.into(), timeout: grace_seconds };
        match call!(self.runtime, stop_container(request), CALL_LIMIT + Duration::from_secs(grace_seconds as u64)) {
            Ok(_) => Ok(()),
            Err(status) if status.code() == tonic::Code::NotFound => Ok(()),
            Err(status) => Err(status.into()),
        }
    }

    /// Runs a command in a container, which the runtime kills after `limit`.
    ///
    /// The runtime then waits for the end of the output. If a child keeps that open, the call times out two minutes later.
    pub async fn exec_sync(&self, id: &str, cmd: &[String], limit: Duration) -> CriResult<ExecSyncResponse> {
        let limit = limit.min(WAIT_MAX);
        let timeout = limit.as_secs() as i64;
        let request = ExecSyncRequest { container_id: id.into(), cmd: cmd.to_vec(), timeout };
        Ok(call!(self.runtime, exec_sync(request), CALL_LIMIT + limit)?.into_inner())
    }

    pub async fn update_resources(&self, id: &str, linux: LinuxContainerResources) -> CriResult<()> {
        let request =
            UpdateContainerResourcesRequest { container_id: id.into(), linux: Some(linux), ..Default::default() };
        call!(self.runtime, update_container_resources(request))?;
        Ok(())
    }

    pub async fn stats(&self) -> CriResult<Vec<ContainerStats>> {
        let request = ListContainerStatsRequest { filter: None };
        Ok(call!(self.runtime, list_container_stats(request))?.into_inner().stats)
    }

    /// As [`Self::stats`], for the containers with these labels. The runtime asks only their shims.
    pub async fn stats_with(&self, labels: &StringMap) -> CriResult<Vec<ContainerStats>> {
        let filter = ContainerStatsFilter { label_selector: as_hash(labels), ..Default::default() };
        let request = ListContainerStatsRequest { filter: Some(filter) };
        Ok(call!(self.runtime, list_container_stats(request))?.into_inner().stats)
    }

    pub async fn images(&self) -> CriResult<Vec<Image>> {
        let request = ListImagesRequest { filter: None };
        Ok(call!(self.images, list_images(request))?.into_inner().images)
    }

    /// The status of an image, if it is present.
    pub async fn image(&self, name: &str) -> CriResult<Option<Image>> {
        let spec = ImageSpec { image: name.into(), ..Default::default() };
        let request = ImageStatusRequest { image: Some(spec), verbose: false };
        match call!(self.images, image_status(request)) {
            Ok(answer) => Ok(answer.into_inner().image),
            Err(status) if status.code() == tonic::Code::NotFound => Ok(None),
            Err(status) => Err(status.into()),
        }
    }

    /// The chain ID of the image's layers. Only containerd returns it.
    pub async fn image_chain(&self, name: &str) -> CriResult<Option<String>> {
        let spec = ImageSpec { image: name.into(), ..Default::default() };
        let request = ImageStatusRequest { image: Some(spec), verbose: true };
        let info = call!(self.images, image_status(request))?.into_inner().info;
        let info: skiff_object::Tree =
            info.get("info").and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        Ok(info.get("chainID").and_then(|id| id.as_str()).map(str::to_owned))
    }

    /// Pulls an image and returns its reference.
    pub async fn pull(
        &self,
        name: &str,
        auth: Option<AuthConfig>,
        sandbox_config: Option<PodSandboxConfig>,
    ) -> CriResult<String> {
        let request = pull_request(name, auth, sandbox_config);
        // A large image can take hours on a slow link.
        Ok(call!(self.images, pull_image(request), WAIT_MAX)?.into_inner().image_ref)
    }
}

/// Runtimes and snapshotters may choose by the pod's annotations how to fetch and unpack an image.
fn pull_request(name: &str, auth: Option<AuthConfig>, sandbox_config: Option<PodSandboxConfig>) -> PullImageRequest {
    let annotations = sandbox_config.as_ref().map(|sandbox| sandbox.annotations.clone()).unwrap_or_default();
    let spec = ImageSpec { image: name.into(), annotations, ..Default::default() };
    PullImageRequest { image: Some(spec), auth, sandbox_config }
}

fn as_hash(labels: &StringMap) -> std::collections::HashMap<String, String> {
    labels.to_pairs().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_call_without_an_answer_has_timed_out_and_one_that_is_cut_off_has_not() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("runtime.sock");
        let runtime = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        let cri = Cri::connect(socket).await.unwrap();
        let exec = || cri.exec_sync("id", &[], Duration::from_secs(1));

        let unanswered = exec().await.unwrap_err();
        assert!(unanswered.is_timeout(), "{unanswered}");
        assert!(cri.containers(&StringMap::default()).await.unwrap_err().is_timeout());

        let crash = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            drop(runtime);
        };
        let cut_off = tokio::join!(exec(), crash).0.unwrap_err();
        assert!(!cut_off.is_timeout(), "{cut_off}");
    }

    #[test]
    fn an_image_is_pulled_with_the_annotations_of_its_pod() {
        let sandbox = PodSandboxConfig { annotations: [("a".to_owned(), "b".to_owned())].into(), ..Default::default() };
        assert_eq!(pull_request("app", None, Some(sandbox)).image.unwrap().annotations["a"], "b");
    }
}
