//! containerd's task API, the containers of this shim, and when the shim ends.
//!
//! It ends once it has no container, creates none and expects none, if containerd says `Shutdown` or nobody is
//! connected. The socket goes in the same step, so a task that joins later starts a new shim. A stopped container
//! that containerd has cleaned up without `Delete` does not count.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use containerd_shim_protos::api::*;
use containerd_shim_protos::events::task::{TaskCreate, TaskDelete, TaskIO};
use containerd_shim_protos::protobuf::MessageField;
use containerd_shim_protos::shim::oci::ProcessDetails;
use containerd_shim_protos::topics::{TASK_CREATE_EVENT_TOPIC, TASK_DELETE_EVENT_TOPIC};
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout_at};

use crate::bundle::{self, OPTIONS_PACKAGE};
use crate::container::Container;
use crate::context::Context;
use crate::crun::ProgramCache;
use crate::error::{Error, Result};
use crate::events::Publisher;
use crate::process::Phase;
use crate::reaper::Reaper;
use crate::{log, wire};

/// How long a shim waits for the `Create` of a task for which `start` has run.
const EXPECTATION: Duration = Duration::from_secs(60);

/// What all containers share.
pub struct Shim {
    pub namespace: String,
    pub reaper: Reaper,
    pub crun: Rc<ProgramCache>,
    pub publisher: Publisher,
    pub socket: PathBuf,
    scratch_count: Cell<u32>,
}

pub struct Service {
    pub shim: Rc<Shim>,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    tasks: BTreeMap<String, Task>,
    connections: usize,
    is_closed: bool,
}

enum Task {
    /// `start` has given containerd this shim's address.
    Expected {
        until: Instant,
    },
    /// Other requests for it wait, so that a `Delete` after a timeout finds whatever comes of it.
    Creating {
        /// Dropping it cancels the creation.
        purpose: Option<watch::Sender<()>>,
    },
    Created(Rc<Container>),
}

/// Frees the ID if `Create` fails or panics.
struct Creation<'a> {
    service: &'a Service,
    id: &'a str,
    context: Context,
}

impl Shim {
    /// A free path that only root can reach. Unlike one in a bundle, it is short enough for a socket.
    pub fn scratch_path(&self) -> PathBuf {
        let count = self.scratch_count.replace(self.scratch_count.get().wrapping_add(1));
        let name = self.socket.file_name().unwrap_or_default().to_string_lossy();
        self.socket.with_file_name(format!("{name:.16}-{}-{count}", std::process::id()))
    }
}

impl Service {
    pub fn new(namespace: String, socket: PathBuf, first_id: String) -> Service {
        let publisher = Publisher::new(namespace.clone());
        let shim = Shim {
            namespace,
            reaper: Reaper::new(),
            crun: Rc::default(),
            publisher,
            socket,
            scratch_count: Cell::new(0),
        };
        let mut state = State::default();
        state.expect(first_id);
        Service { shim: Rc::new(shim), state: watch::Sender::new(state) }
    }

    pub fn connection_opened(&self) {
        self.state.send_modify(|state| state.connections += 1);
    }

    pub fn connection_closed(&self) {
        self.state.send_modify(|state| state.connections -= 1);
    }

    pub async fn disconnected(&self) {
        let _ = self.state.subscribe().wait_for(|state| state.connections == 0).await;
    }

    /// Returns when the shim is to end.
    pub async fn closed(&self) {
        let mut changes = self.state.subscribe();
        loop {
            self.state.send_if_modified(|state| state.expire(Instant::now()));
            self.forget_discarded();
            if self.state.borrow().is_abandoned() {
                self.close();
            }
            if changes.borrow_and_update().is_closed {
                return;
            }
            let expiry = self.state.borrow().next_expiry();
            match expiry {
                Some(expiry) => _ = timeout_at(expiry, changes.changed()).await,
                None => _ = changes.changed().await,
            }
        }
    }

    pub fn close(&self) {
        // Only once: afterwards the path may be the next shim's.
        if !self.state.borrow().is_closed {
            log::warn_if_failed("", bundle::remove(&self.shim.socket));
            self.state.send_modify(|state| state.is_closed = true);
        }
    }

    pub fn join(&self, request: ConnectRequest) -> Result<()> {
        if self.state.borrow().is_closed {
            return Err(Error::ShuttingDown);
        }
        self.state.send_modify(|state| state.expect(request.id));
        Ok(())
    }

    pub fn shutdown(&self, request: &ShutdownRequest) {
        self.state.send_modify(|state| state.give_up(&request.id));
        if self.state.borrow().tasks.is_empty() {
            self.close();
        }
    }

    pub async fn create(&self, context: &Context, request: CreateTaskRequest) -> Result<CreateTaskResponse> {
        let creation = self.begin_creation(context, &request.id)?;
        log::write_to(request.bundle.as_ref());
        let container = Container::create(&creation.context, self.shim.clone(), &request).await?;
        self.state.send_modify(|state| _ = state.tasks.insert(request.id.clone(), Task::Created(container.clone())));
        drop(creation);

        let pid = container.init.pid();
        let CreateTaskRequest { id, bundle, rootfs, terminal, stdin, stdout, stderr, checkpoint, .. } = request;
        let io = MessageField::some(TaskIO { stdin, stdout, stderr, terminal, ..Default::default() });
        let event = TaskCreate { container_id: id, bundle, rootfs, io, checkpoint, pid, ..Default::default() };
        self.shim.publisher.publish(TASK_CREATE_EVENT_TOPIC, &event);
        container.supervise();

        // `closed` has to look again: the exit may be the last sign that containerd has discarded the container.
        let state = self.state.clone();
        let init = container.init.clone();
        spawn_local(async move {
            init.stopped().await;
            state.send_modify(|_| ());
        });
        Ok(CreateTaskResponse { pid, ..Default::default() })
    }

    pub async fn start(&self, context: &Context, request: StartRequest) -> Result<StartResponse> {
        let container = self.container(context, &request.id).await?;
        let pid = match request.exec_id.as_str() {
            "" => container.start(context).await?,
            exec_id => container.start_exec(context, exec_id).await?,
        };
        Ok(StartResponse { pid, ..Default::default() })
    }

    pub async fn delete(&self, context: &Context, request: DeleteRequest) -> Result<DeleteResponse> {
        // ttrpc does not pass on a cancellation. This is how containerd gives up a `Create` without a deadline.
        if request.exec_id.is_empty() {
            self.state.send_modify(|state| state.cancel_creation(&request.id));
        }
        let container = self.container(context, &request.id).await?;
        let pid = container.process(&request.exec_id)?.pid();
        let exit = match request.exec_id.as_str() {
            "" => container.delete(context).await?,
            exec_id => container.delete_exec(context, exec_id).await?,
        };
        let exited_at = wire::timestamp(Some(exit.at));

        if request.exec_id.is_empty() {
            self.forget(&container)?;
            let event = TaskDelete {
                container_id: request.id,
                pid,
                exit_status: exit.status,
                exited_at: exited_at.clone(),
                ..Default::default()
            };
            self.shim.publisher.publish(TASK_DELETE_EVENT_TOPIC, &event);
        }
        Ok(DeleteResponse { pid, exit_status: exit.status, exited_at, ..Default::default() })
    }

    pub async fn state(&self, context: &Context, request: StateRequest) -> Result<StateResponse> {
        let container = self.container(context, &request.id).await?;
        let process = container.process(&request.exec_id)?;
        let status = match (container.init.phase(), process.phase()) {
            // The freezer holds all processes of a container.
            (Phase::Pausing, _) | (_, Phase::Pausing) => Status::PAUSING,
            (Phase::Paused, _) | (_, Phase::Paused) => Status::PAUSED,
            (_, Phase::Created) => Status::CREATED,
            (_, Phase::Running) => Status::RUNNING,
            // Its start has failed.
            (_, Phase::Stopped(_)) if process.child().is_none() => Status::CREATED,
            (_, Phase::Stopped(_)) => Status::STOPPED,
        };
        let exit = process.phase().exit();
        Ok(StateResponse {
            id: process.id.clone(),
            bundle: container.bundle.to_string_lossy().into_owned(),
            pid: process.pid(),
            status: status.into(),
            stdin: process.endpoints.stdin.clone(),
            stdout: process.endpoints.stdout.clone(),
            stderr: process.endpoints.stderr.clone(),
            terminal: process.endpoints.is_terminal,
            exit_status: exit.map_or(0, |exit| exit.status),
            exited_at: wire::timestamp(exit.map(|exit| exit.at)),
            ..Default::default()
        })
    }

    pub async fn wait(&self, context: &Context, request: WaitRequest) -> Result<WaitResponse> {
        let process = self.container(context, &request.id).await?.process(&request.exec_id)?;
        let exit = context.wait(process.stopped()).await?;
        Ok(WaitResponse { exit_status: exit.status, exited_at: wire::timestamp(Some(exit.at)), ..Default::default() })
    }

    pub async fn exec(&self, context: &Context, request: ExecProcessRequest) -> Result<Empty> {
        self.container(context, &request.id).await?.add_exec(request).map(empty)
    }

    pub async fn kill(&self, context: &Context, request: KillRequest) -> Result<Empty> {
        let container = self.container(context, &request.id).await?;
        match request.exec_id.as_str() {
            "" => container.kill(context, &request).await.map(empty),
            exec_id => container.process(exec_id)?.signal(context, request.signal).await.map(empty),
        }
    }

    pub async fn pids(&self, context: &Context, request: PidsRequest) -> Result<PidsResponse> {
        let container = self.container(context, &request.id).await?;
        let mut response = PidsResponse::new();
        for pid in container.pids(context).await? {
            let details = container.exec_with_pid(pid).map(|exec_id| ProcessDetails { exec_id, ..Default::default() });
            let info = details.map_or(MessageField::none(), |details| wire::pack(OPTIONS_PACKAGE, &details));
            response.processes.push(ProcessInfo { pid, info, ..Default::default() });
        }
        Ok(response)
    }

    pub async fn pause(&self, context: &Context, request: PauseRequest) -> Result<Empty> {
        self.container(context, &request.id).await?.pause(context).await.map(empty)
    }

    pub async fn resume(&self, context: &Context, request: ResumeRequest) -> Result<Empty> {
        self.container(context, &request.id).await?.resume(context).await.map(empty)
    }

    pub async fn checkpoint(&self, context: &Context, request: CheckpointTaskRequest) -> Result<Empty> {
        let options = wire::unpack(OPTIONS_PACKAGE, &request.options)?;
        self.container(context, &request.id).await?.checkpoint(context, &request.path, &options).await.map(empty)
    }

    pub async fn update(&self, context: &Context, request: UpdateTaskRequest) -> Result<Empty> {
        self.container(context, &request.id).await?.update(context, &request.resources.value).await.map(empty)
    }

    pub async fn resize(&self, context: &Context, request: ResizePtyRequest) -> Result<Empty> {
        let process = self.container(context, &request.id).await?.process(&request.exec_id)?;
        process.resize(context, request.width, request.height).await.map(empty)
    }

    pub async fn close_input(&self, context: &Context, request: CloseIORequest) -> Result<Empty> {
        self.container(context, &request.id).await?.process(&request.exec_id)?.close_input();
        Ok(Empty::new())
    }

    pub async fn stats(&self, context: &Context, request: StatsRequest) -> Result<StatsResponse> {
        let stats = self.container(context, &request.id).await?.stats()?;
        Ok(StatsResponse { stats, ..Default::default() })
    }

    pub async fn connect(&self, context: &Context, request: ConnectRequest) -> Result<ConnectResponse> {
        // containerd also asks for the shim's PID when there is no task.
        let task_pid = self.container(context, &request.id).await.map_or(0, |container| container.init.pid());
        Ok(ConnectResponse { shim_pid: std::process::id(), task_pid, ..Default::default() })
    }

    async fn container(&self, context: &Context, id: &str) -> Result<Rc<Container>> {
        let mut changes = self.state.subscribe();
        loop {
            match changes.borrow_and_update().tasks.get(id) {
                Some(Task::Created(container)) => return Ok(container.clone()),
                Some(Task::Creating { .. }) => (),
                Some(Task::Expected { .. }) | None => return Err(not_created()),
            }
            let _ = context.wait(changes.changed()).await?;
        }
    }

    fn begin_creation<'a>(&'a self, context: &Context, id: &'a str) -> Result<Creation<'a>> {
        if self.state.borrow().is_closed {
            return Err(Error::ShuttingDown);
        }
        if let Some(Task::Creating { .. } | Task::Created(_)) = self.state.borrow().tasks.get(id) {
            return Err(Error::AlreadyExists(format!("container {id} already exists")));
        }
        let purpose = watch::Sender::new(());
        let context = context.as_long_as(&purpose);
        self.state.send_modify(|state| _ = state.tasks.insert(id.into(), Task::Creating { purpose: Some(purpose) }));
        Ok(Creation { service: self, id, context })
    }

    /// Of two deletions at once, only the first succeeds.
    fn forget(&self, container: &Rc<Container>) -> Result<()> {
        let id = &container.init.id;
        if !matches!(self.state.borrow().tasks.get(id), Some(Task::Created(known)) if Rc::ptr_eq(known, container)) {
            return Err(not_created());
        }
        self.state.send_modify(|state| _ = state.tasks.remove(id));
        self.move_log();
        Ok(())
    }

    /// If a request times out, containerd may take the shim for dead and never send `Delete`.
    fn forget_discarded(&self) {
        let containers: Vec<_> = self.state.borrow().containers().cloned().collect();
        for container in containers.iter().filter(|container| container.is_discarded()) {
            container.release_execs();
            log::warn_if_failed(&container.init.id, self.forget(container));
            // No `Shutdown` follows, and containerd leaves the connection of a failed load open.
            if self.state.borrow().tasks.is_empty() {
                self.close();
            }
        }
    }

    /// containerd stops reading the log of a task that is deleted or has failed.
    fn move_log(&self) {
        if let Some(container) = self.state.borrow().containers().next() {
            log::write_to(&container.bundle);
        }
    }
}

impl State {
    fn containers(&self) -> impl Iterator<Item = &Rc<Container>> {
        self.tasks.values().filter_map(|task| if let Task::Created(container) = task { Some(container) } else { None })
    }

    fn expect(&mut self, id: String) {
        self.give_up(&id);
        self.tasks.entry(id).or_insert(Task::Expected { until: Instant::now() + EXPECTATION });
    }

    fn give_up(&mut self, id: &str) {
        if let Some(Task::Expected { .. }) = self.tasks.get(id) {
            self.tasks.remove(id);
        }
    }

    fn cancel_creation(&mut self, id: &str) {
        if let Some(Task::Creating { purpose }) = self.tasks.get_mut(id) {
            *purpose = None;
        }
    }

    /// Returns whether a task has expired.
    fn expire(&mut self, now: Instant) -> bool {
        let count = self.tasks.len();
        self.tasks.retain(|_, task| task.expiry().is_none_or(|expiry| expiry > now));
        self.tasks.len() < count
    }

    fn next_expiry(&self) -> Option<Instant> {
        self.tasks.values().filter_map(Task::expiry).min()
    }

    fn is_abandoned(&self) -> bool {
        self.tasks.is_empty() && self.connections == 0
    }
}

impl Task {
    fn expiry(&self) -> Option<Instant> {
        if let Task::Expected { until } = self { Some(*until) } else { None }
    }
}

impl Drop for Creation<'_> {
    fn drop(&mut self) {
        self.service.state.send_modify(|state| {
            if let Some(Task::Creating { .. }) = state.tasks.get(self.id) {
                state.tasks.remove(self.id);
            }
        });
        self.service.move_log();
    }
}

fn not_created() -> Error {
    Error::NotFound("container not created".into())
}

fn empty((): ()) -> Empty {
    Empty::new()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service() -> Service {
        Service::new("test".into(), "/nonexistent/socket".into(), "first".into())
    }

    fn context() -> Context {
        Context::detached(Duration::from_secs(86_400))
    }

    fn shut_down(service: &Service, id: &str) -> bool {
        service.shutdown(&ShutdownRequest { id: id.into(), ..Default::default() });
        service.state.borrow().is_closed
    }

    fn join(service: &Service, id: &str) -> Result<()> {
        service.join(ConnectRequest { id: id.into(), ..Default::default() })
    }

    #[test]
    fn a_task_that_joins_keeps_the_shim_or_is_turned_away() {
        let service = service();
        join(&service, "second").unwrap();
        assert!(!shut_down(&service, "first"));
        assert!(shut_down(&service, "second"));
        assert_eq!(join(&service, "third"), Err(Error::ShuttingDown));
        assert!(service.begin_creation(&context(), "third").is_err());
    }

    #[test]
    fn a_creation_keeps_the_shim_and_its_id_until_it_fails() {
        let service = service();
        let creation = service.begin_creation(&context(), "first").unwrap();
        assert!(matches!(service.begin_creation(&context(), "first"), Err(Error::AlreadyExists(_))));
        assert!(!shut_down(&service, "first"));

        drop(creation);
        assert!(service.state.borrow().is_abandoned());
    }

    #[tokio::test]
    async fn a_deletion_cancels_the_creation_and_waits_for_its_end() {
        let service = service();
        let context = context();
        let creation = service.begin_creation(&context, "first").unwrap();
        let hanging = async move {
            let creation = creation;
            creation.context.wait(std::future::pending::<()>()).await
        };
        let deletion = service.delete(&context, DeleteRequest { id: "first".into(), ..Default::default() });
        assert_eq!(tokio::join!(hanging, deletion), (Err(Error::Cancelled), Err(not_created())));
    }

    #[test]
    fn a_shim_that_containerd_never_uses_is_abandoned() {
        let mut state = State::default();
        state.expect("first".into());
        assert!(!state.is_abandoned());
        assert!(state.expire(state.next_expiry().unwrap()));
        assert!(state.is_abandoned());
    }
}
