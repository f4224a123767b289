//! The life of one container. Its locks are its own, so a runtime that hangs holds up no other container.
//!
//! Its events come in this order: create, start, the exits of its execs, an OOM kill, its exit, delete.

mod checkpoint;
mod exec;

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::io::{Read, Seek};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use containerd_shim_protos::api::{CreateTaskRequest, KillRequest};
use containerd_shim_protos::events::task::{TaskExit, TaskOOM, TaskPaused, TaskResumed, TaskStart};
use containerd_shim_protos::protobuf::MessageField;
use containerd_shim_protos::protobuf::well_known_types::any::Any;
use containerd_shim_protos::shim::oci::Options;
use containerd_shim_protos::topics::*;
use tokio::task::spawn_local;
use tokio::time::timeout;

use crate::bundle::{self, OPTIONS_PACKAGE, RuntimeOptions, Spec};
use crate::cgroup::{Cgroup, OomKills};
use crate::context::Context;
use crate::error::{Doing, Error, Result};
use crate::exits::Exit;
use crate::process::{Phase, Process};
use crate::reaper::{Child, unknown_exit};
use crate::rootfs::Rootfs;
use crate::runtime::{self, Call, Runtime};
use crate::service::Shim;
use crate::stdio::Endpoints;
use crate::{crun, log, syscalls, volumes, wire};

/// For each step of cleaning up for which no caller sets a deadline.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
const OOM_EVENT_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Container {
    pub bundle: PathBuf,
    /// Has the container's ID.
    pub init: Rc<Process>,
    shim: Rc<Shim>,
    runtime: Runtime,
    rootfs: Rootfs,
    cgroup: OnceCell<Cgroup>,
    execs: RefCell<BTreeMap<String, exec::Exec>>,
    /// A container from a checkpoint has no process until `Start` makes this call.
    restore: RefCell<Option<Box<Call>>>,
}

impl Container {
    /// Leaves neither mounts nor processes if it fails. Otherwise [`Container::supervise`] must follow.
    pub async fn create(context: &Context, shim: Rc<Shim>, request: &CreateTaskRequest) -> Result<Rc<Container>> {
        let options: Options = wire::unpack(OPTIONS_PACKAGE, &request.options)?;
        let bundle = PathBuf::from(&request.bundle);
        let runtime_options = RuntimeOptions::of(&options);
        runtime_options.save(&bundle)?;
        context.wait(volumes::keep_restrictions(&bundle)).await??;
        if crun::is_crun(runtime_options.program()) {
            crun::relabel_spec(&bundle)?;
        }
        bundle::remove(&bundle.join(bundle::DELETED))?;
        // containerd 2 runs no `start` for the containers of a sandbox, and 1.x needs the file after a rollback.
        if !bundle.join(bundle::ADDRESS).exists() {
            bundle::write_address(&bundle, &shim.socket)?;
        }

        let endpoints = Endpoints {
            stdin: request.stdin.clone(),
            stdout: request.stdout.clone(),
            stderr: request.stderr.clone(),
            is_terminal: request.terminal,
            uid: options.io_uid,
            gid: options.io_gid,
        };
        let container = Rc::new(Container {
            init: Rc::new(Process::new(request.id.clone(), endpoints)),
            runtime: Runtime::new(runtime_options, shim.crun.clone(), &shim.namespace, &bundle, &request.id),
            rootfs: Rootfs::mount(context, &shim, bundle.join(bundle::ROOTFS), &request.rootfs).await?,
            cgroup: OnceCell::new(),
            execs: RefCell::default(),
            restore: RefCell::new(None),
            bundle,
            shim,
        });

        if !request.checkpoint.is_empty() {
            container.restore.replace(Some(Box::new(container.restore_call(request, &options))));
            return Ok(container);
        }
        let mut call = container.runtime.call("create");
        call.command.args(options.no_pivot_root.then_some("--no-pivot"));
        call.command.args(options.no_new_keyring.then_some("--no-new-keyring"));
        if let Err(error) = container.launch(context, call).await {
            log::warn_if_failed(&request.id, container.rootfs.unmount().await);
            return Err(error);
        }
        Ok(container)
    }

    /// Watches the first process, if there is one yet, for OOM kills and its exit.
    pub fn supervise(self: &Rc<Self>) {
        let Some(child) = self.init.child().cloned() else { return };

        // Before the start: a container may run out of memory with its first instruction.
        let cgroup = Cgroup::of(child.pid()).map(|cgroup| self.cgroup.get_or_init(|| cgroup));
        let kills = cgroup.and_then(OomKills::watch).inspect_err(|error| self.warn(error)).ok();

        let container = self.clone();
        spawn_local(async move {
            let exit = container.run_to_exit(&child, kills).await;
            Box::pin(container.finish(exit)).await;
        });
    }

    pub fn process(&self, exec_id: &str) -> Result<Rc<Process>> {
        if exec_id.is_empty() {
            return Ok(self.init.clone());
        }
        let process = self.execs.borrow().get(exec_id).map(|exec| exec.process.clone());
        process.ok_or_else(|| Error::NotFound(format!("process does not exist {exec_id}")))
    }

    pub async fn start(self: &Rc<Self>, context: &Context) -> Result<u32> {
        let _turn = context.wait(self.init.turn()).await?;
        if self.init.phase() != Phase::Created {
            return Err(self.init.phase().refuse("start"));
        }
        context.check()?;
        match self.restore.take() {
            Some(call) => {
                self.launch(context, *call).await.inspect_err(|_| self.init.enter(Phase::Stopped(unknown_exit())))?;
                self.supervise();
            }
            None if self.runtime.start_directly(context, &self.shim.reaper).await? => (),
            None => self.run(context, self.call("start")?).await?,
        }

        self.init.enter(Phase::Running);
        let pid = self.init.pid();
        self.shim
            .publisher
            .publish(TASK_START_EVENT_TOPIC, &TaskStart { container_id: self.id(), pid, ..Default::default() });
        Ok(pid)
    }

    /// Does not wait for its turn: a kill may be what ends a call that hangs.
    pub async fn kill(&self, context: &Context, request: &KillRequest) -> Result<()> {
        // Whatever outlives the first process is killed before the container counts as stopped.
        if self.init.is_reaped() {
            return self.init.too_late(context).await;
        }
        match self.signal(context, request).await.map_err(runtime::kill_error) {
            // Whatever the reason: it comes from a log to which failing execs write at the same time.
            Err(_) if self.init.is_reaped() => self.init.too_late(context).await,
            result => result,
        }
    }

    /// Can be repeated after a failure.
    pub async fn delete(&self, context: &Context) -> Result<Exit> {
        let turn = context.wait(self.init.turn()).await?;
        let phase = self.init.phase();
        if !matches!(phase, Phase::Created | Phase::Stopped(_)) && !self.init.is_reaped() {
            return Err(phase.refuse("delete"));
        }
        // This also ends a process that was never started. After a checkpoint, the runtime has forgotten the container.
        self.runtime.delete(context, &self.shim.reaper).await?;
        match self.init.child() {
            Some(child) => child.kill(),
            None => self.init.enter(Phase::Stopped(unknown_exit())),
        }
        drop(turn);

        let exit = context.wait(self.init.stopped()).await?;
        self.init.drain(context).await;
        self.release_execs();
        self.rootfs.unmount().await?;
        // Without the mark, `delete` only repeats the above.
        let _ = bundle::write(&self.bundle.join(bundle::DELETED), b"");
        Ok(exit)
    }

    /// It has stopped, and the action `delete` or containerd has cleaned up after it.
    pub fn is_discarded(&self) -> bool {
        self.init.phase().exit().is_some() && bundle::is_discarded(&self.bundle)
    }

    pub async fn pause(&self, context: &Context) -> Result<()> {
        let _turn = context.wait(self.init.turn()).await?;
        if self.init.phase() != Phase::Running {
            return Err(self.init.phase().refuse("pause"));
        }
        let call = self.call("pause")?;
        self.init.enter(Phase::Pausing);
        self.run(context, call).await.inspect_err(|_| self.init.enter(Phase::Running))?;
        self.init.enter(Phase::Paused);
        self.shim
            .publisher
            .publish(TASK_PAUSED_EVENT_TOPIC, &TaskPaused { container_id: self.id(), ..Default::default() });
        Ok(())
    }

    pub async fn resume(&self, context: &Context) -> Result<()> {
        let _turn = context.wait(self.init.turn()).await?;
        if self.init.phase() != Phase::Paused {
            return Err(self.init.phase().refuse("resume"));
        }
        self.run(context, self.call("resume")?).await?;
        self.init.enter(Phase::Running);
        self.shim
            .publisher
            .publish(TASK_RESUMED_EVENT_TOPIC, &TaskResumed { container_id: self.id(), ..Default::default() });
        Ok(())
    }

    /// `resources` is the JSON of the OCI spec's `LinuxResources`.
    pub async fn update(&self, context: &Context, resources: &[u8]) -> Result<()> {
        let _turn = context.wait(self.init.turn()).await?;
        if let phase @ Phase::Stopped(_) = self.init.phase() {
            return Err(phase.refuse("update"));
        }
        let mut call = self.call("update")?;
        // For `-`, crun opens `/dev/stdin`, which a bare devtmpfs does not have.
        call.command.arg("--resources=/proc/self/fd/0");
        call.give_input(resources)?;
        self.run(context, call).await
    }

    /// Lists the first process until the deletion, like a zombie. When containerd starts, it deletes a task without
    /// processes together with its exit status, and before 2.3 it forgets a running one whose list fails.
    pub async fn pids(&self, context: &Context) -> Result<Vec<u32>> {
        let Some(init) = self.init.child() else { return Ok(Vec::new()) };
        if !init.has_exited() {
            match self.list_processes(context).await {
                Ok(pids) if pids.is_empty() => (),
                Ok(pids) => return Ok(pids),
                Err(error) => self.warn(&error),
            }
        }
        context.check()?;
        Ok(vec![init.pid()])
    }

    pub fn stats(&self) -> Result<MessageField<Any>> {
        self.cgroup.get().and_then(Cgroup::stats).ok_or_else(|| Error::NotFound("cgroup does not exist".into()))
    }

    async fn launch(&self, context: &Context, mut call: Call) -> Result<()> {
        call.command.arg("--bundle").arg(&self.bundle);
        // Otherwise it could complete a container after containerd has cleaned up behind a dead shim.
        syscalls::die_with_parent(&mut call.command);
        let pid_file = self.bundle.join(bundle::INIT_PID);
        let result = self.init.launch(context, &self.shim, &self.runtime, call, &pid_file).await;

        // A runtime that fails by itself cleans up, and it may have failed because the ID is somebody else's.
        let was_interrupted =
            matches!(result, Err(Error::Cancelled | Error::DeadlineExceeded | Error::RuntimeKilled(_)));
        if was_interrupted || (result.is_err() && pid_file.exists()) {
            self.clean_up("delete", &["--force"]).await;
        }
        result
    }

    async fn list_processes(&self, context: &Context) -> Result<Vec<u32>> {
        let mut call = self.call("ps")?;
        call.command.args(["--format", "json"]);
        let mut output = call.keep_output()?;
        self.run(context, call).await?;

        let mut text = Vec::new();
        output.rewind().and_then(|()| output.read_to_end(&mut text)).doing("read the list of processes")?;
        // runc prints an empty list as `null`.
        serde_json::from_slice(&text).map(Option::unwrap_or_default).doing("parse the list of processes")
    }

    async fn run_to_exit(&self, child: &Child, kills: Option<OomKills>) -> Exit {
        let Some(mut kills) = kills else { return child.exited().await };
        let mut has_run_out = false;
        let exit = loop {
            tokio::select! {
                exit = child.exited() => break exit,
                () = kills.next() => self.publish_oom(),
            }
            has_run_out = true;
        };

        // The exit can overtake the kernel's notification. systemd removes an empty cgroup soon, so look at once.
        if kills.has_last(exit.status) {
            self.publish_oom();
            has_run_out = true;
        }
        // CRI learns of the exit from `Wait`, and must have the reason by then.
        if has_run_out {
            self.shim.publisher.flush(OOM_EVENT_TIMEOUT).await;
        }
        exit
    }

    async fn finish(&self, exit: Exit) {
        let _turn = self.init.turn().await;

        // An unreadable spec counts as a shared namespace: a needless kill does no harm.
        if !Spec::load(&self.bundle).is_ok_and(|spec| spec.has_own_pid_namespace()) {
            let context = Context::detached(CLEANUP_TIMEOUT);
            let all = KillRequest { signal: libc::SIGKILL.unsigned_abs(), all: true, ..Default::default() };
            match self.signal(&context, &all).await.map_err(runtime::kill_error) {
                Ok(()) | Err(Error::NotFound(_)) => (),
                Err(error) => self.warn(&error),
            }
        }
        // Frozen processes of cgroup v1 die only when they are thawed.
        if self.init.phase() == Phase::Paused {
            self.clean_up("resume", &[]).await;
        }
        if timeout(CLEANUP_TIMEOUT, self.end_execs()).await.is_err() {
            log::warn(&self.init.id, "an exec outlives its container");
        }
        self.publish_exit(&self.init, exit);
    }

    fn publish_exit(&self, process: &Process, exit: Exit) {
        let event = TaskExit {
            container_id: self.id(),
            id: process.id.clone(),
            pid: process.pid(),
            exit_status: exit.status,
            exited_at: wire::timestamp(Some(exit.at)),
            ..Default::default()
        };
        self.shim.publisher.publish(TASK_EXIT_EVENT_TOPIC, &event);
        process.enter(Phase::Stopped(exit));
    }

    fn publish_oom(&self) {
        self.shim.publisher.publish(TASK_OOM_EVENT_TOPIC, &TaskOOM { container_id: self.id(), ..Default::default() });
    }

    async fn signal(&self, context: &Context, request: &KillRequest) -> Result<()> {
        let mut call = self.call("kill")?;
        call.command.args(request.all.then_some("--all"));
        call.operand = Some(request.signal.to_string());
        self.run(context, call).await
    }

    async fn clean_up(&self, verb: &'static str, arguments: &[&str]) {
        let mut call = self.runtime.call(verb);
        call.command.args(arguments);
        log::warn_if_failed(&self.init.id, self.run(&Context::detached(CLEANUP_TIMEOUT), call).await);
    }

    fn call(&self, verb: &'static str) -> Result<Call> {
        self.runtime.call(verb).keeping_errors()
    }

    async fn run(&self, context: &Context, call: Call) -> Result<()> {
        self.runtime.run(context, &self.shim.reaper, call).await
    }

    fn id(&self) -> String {
        self.init.id.clone()
    }

    fn warn(&self, error: &Error) {
        log::warn(&self.init.id, &error.to_string());
    }
}
