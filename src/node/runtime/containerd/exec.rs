//! Runs a command with an input in a container, through containerd's own API.
//!
//! containerd's CRI server ends the input as soon as either output ends, which `cat >FILE` causes at once. It also waits
//! for ever to write what a command leaves unread. Both happen with every shim but skiff's.

use std::io;
use std::path::{Path, PathBuf};

use containerd_client::services::v1 as api;
use containerd_client::services::v1::containers_client::ContainersClient;
use containerd_client::services::v1::tasks_client::TasksClient;
use nix::sys::stat::Mode;
use tokio::net::unix::pipe::{OpenOptions, Receiver, Sender};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::containers::in_time;
use super::store::in_namespace;
use skiff_base::rand::{self, SystemRand};
use skiff_object::Tree;

const PROCESS_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/Process";
const FIFOS: [&str; 3] = ["stdin", "stdout", "stderr"];

#[derive(Debug, thiserror::Error)]
pub enum ExecError {
    #[error("{}", .0.message())]
    Runtime(#[from] Status),
    #[error("containerd's record of the container describes no process")]
    NoProcess,
    #[error(
        "the runtime's socket offers only CRI, through which containerd can lose the input of a command: give \
         --container-runtime-endpoint the socket of containerd itself"
    )]
    OnlyCri,
    #[error("cannot create the pipes of the command in {}", dir.display())]
    Pipes { dir: PathBuf, source: io::Error },
}

/// A command that has not started.
pub struct Command {
    tasks: TasksClient<Channel>,
    request: api::ExecProcessRequest,
    /// The pipes have their names there until the shim has opened them.
    dir: PathBuf,
}

pub struct Pipes {
    /// Dropping it ends the input.
    pub stdin: Sender,
    pub stdout: Receiver,
    pub stderr: Receiver,
}

/// A command that has started. containerd keeps its record until [`Process::delete`], or the end of the container.
pub struct Process {
    tasks: TasksClient<Channel>,
    container: String,
    id: String,
    /// A shim may open the input late, and a pipe that nobody has open loses its content.
    _stdin_reader: Receiver,
}

impl Command {
    pub async fn prepare(
        channel: Channel,
        run_dir: &Path,
        container: &str,
        arguments: &[String],
    ) -> Result<Self, ExecError> {
        let get = in_namespace(api::GetContainerRequest { id: container.into() });
        let record = match in_time(ContainersClient::new(channel.clone()).get(get)).await {
            Err(status) if status.code() == Code::Unimplemented => return Err(ExecError::OnlyCri),
            answer => answer?.into_inner().container,
        };
        let mut spec = record.and_then(|container| container.spec).ok_or(ExecError::NoProcess)?;
        spec.value = process_like(&spec.value, arguments).ok_or(ExecError::NoProcess)?;
        spec.type_url = PROCESS_TYPE.into();

        let exec_id = rand::uuid(&*SystemRand::shared());
        let dir = run_dir.join("exec").join(&exec_id);
        let [stdin, stdout, stderr] = FIFOS.map(|name| dir.join(name).to_string_lossy().into_owned());
        let container_id = container.into();
        let request =
            api::ExecProcessRequest { container_id, exec_id, spec: Some(spec), terminal: false, stdin, stdout, stderr };
        Ok(Self { tasks: TasksClient::new(channel), request, dir })
    }

    pub async fn start(self) -> Result<(Process, Pipes), ExecError> {
        let dir = self.dir.clone();
        let started = self.start_with_pipes().await;
        let _ = std::fs::remove_dir_all(dir); // what is left goes at the next boot
        started
    }

    async fn start_with_pipes(self) -> Result<(Process, Pipes), ExecError> {
        let Self { mut tasks, request, dir } = self;
        let (pipes, stdin_reader) = open(&dir).map_err(|source| ExecError::Pipes { dir, source })?;
        let container = request.container_id.clone();
        let id = request.exec_id.clone();
        in_time(tasks.exec(in_namespace(request))).await?;

        let mut process = Process { tasks, container, id, _stdin_reader: stdin_reader };
        if let Err(status) = process.start().await {
            process.delete().await;
            return Err(status.into());
        }
        Ok((process, pipes))
    }
}

impl Process {
    /// Returns the exit code.
    pub async fn wait(&mut self) -> Result<u32, ExecError> {
        let wait = api::WaitRequest { container_id: self.container.clone(), exec_id: self.id.clone() };
        Ok(self.tasks.wait(in_namespace(wait)).await?.into_inner().exit_status)
    }

    async fn start(&mut self) -> Result<(), Status> {
        let start = api::StartRequest { container_id: self.container.clone(), exec_id: self.id.clone() };
        in_time(self.tasks.start(in_namespace(start))).await?;

        // The shim holds the input open too. Without its end of the pipe, the input ends even if skiff is killed.
        let close = api::CloseIoRequest { container_id: self.container.clone(), exec_id: self.id.clone(), stdin: true };
        in_time(self.tasks.close_io(in_namespace(close))).await.map(drop)
    }

    /// The shim then drops the output that has not been read.
    pub async fn delete(mut self) {
        let delete = api::DeleteProcessRequest { container_id: self.container, exec_id: self.id };
        if let Err(status) = in_time(self.tasks.delete_process(in_namespace(delete))).await {
            tracing::debug!(error = status.message(), "cannot delete the record of a command");
        }
    }
}

/// Returns the container's own process, with its user, rights and variables, but with other arguments.
fn process_like(container_spec: &[u8], arguments: &[String]) -> Option<Vec<u8>> {
    let mut spec: Tree = serde_json::from_slice(container_spec).ok()?;
    let process = spec.get_mut("process")?.as_object_mut()?;
    process.insert("args".into(), arguments.into());
    process.insert("terminal".into(), false.into());
    serde_json::to_vec(process).ok()
}

/// Also returns a reader of the input.
fn open(dir: &Path) -> io::Result<(Pipes, Receiver)> {
    skiff_base::fs::private_dir(dir).map_err(io::Error::other)?;
    let [stdin, stdout, stderr] = FIFOS.map(|name| {
        nix::unistd::mkfifo(&dir.join(name), Mode::S_IRUSR | Mode::S_IWUSR)?;
        OpenOptions::new().open_receiver(dir.join(name))
    });
    let stdin_reader = stdin?;
    let stdin = OpenOptions::new().open_sender(dir.join(FIFOS[0]))?;
    Ok((Pipes { stdin, stdout: stdout?, stderr: stderr? }, stdin_reader))
}
