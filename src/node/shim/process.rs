//! What the first process of a container and an exec have in common: a phase, a PID and streams.

use std::cell::{Cell, OnceCell, RefCell};
use std::path::Path;
use std::time::SystemTime;

use tokio::sync::{Mutex, MutexGuard, watch};

use crate::bundle;
use crate::context::Context;
use crate::error::{Doing, Error, Result};
use crate::exits::Exit;
use crate::reaper::{Child, unknown_exit};
use crate::runtime::{self, Call, Runtime};
use crate::service::Shim;
use crate::stdio::{Endpoints, Prepared, Streams};

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Phase {
    Created,
    Running,
    Pausing,
    Paused,
    /// Final. It begins when the exit is published, which may be well after the process was reaped.
    Stopped(Exit),
}

pub struct Process {
    pub id: String,
    pub endpoints: Endpoints,
    phase: watch::Sender<Phase>,
    /// Held through each change of the phase and its event. That keeps an exit behind the start.
    turn: Mutex<()>,
    child: OnceCell<Child>,
    streams: RefCell<Option<Streams>>,
    is_input_closed: Cell<bool>,
}

impl Phase {
    pub fn exit(self) -> Option<Exit> {
        if let Phase::Stopped(exit) = self { Some(exit) } else { None }
    }

    /// The error for an operation that this phase does not allow.
    pub fn refuse(self, operation: &str) -> Error {
        let name = match self {
            Phase::Created => "created",
            Phase::Running => "running",
            Phase::Pausing | Phase::Paused => "paused",
            Phase::Stopped(_) => "stopped",
        };
        // Not `FailedPrecondition`: the stock shim has no code here, and clients match on the text.
        Error::Failed(match operation {
            "exec" => format!("cannot exec in a {name} state"),
            "start" | "delete" => format!("cannot {operation} a {name} process"),
            _ => format!("cannot {operation} a {name} container"),
        })
    }
}

impl Process {
    pub fn new(id: String, endpoints: Endpoints) -> Process {
        Process {
            id,
            endpoints,
            phase: watch::Sender::new(Phase::Created),
            turn: Mutex::new(()),
            child: OnceCell::new(),
            streams: RefCell::new(None),
            is_input_closed: Cell::new(false),
        }
    }

    pub fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    pub fn enter(&self, phase: Phase) {
        if self.phase().exit().is_none() {
            self.phase.send_replace(phase);
        }
    }

    /// Releases those who wait for an exec that will never run. Clients expect the status 0 of it.
    pub fn abandon(&self) {
        self.enter(Phase::Stopped(Exit { status: 0, at: SystemTime::now() }));
    }

    pub async fn stopped(&self) -> Exit {
        let mut phase = self.phase.subscribe();
        let stopped = phase.wait_for(|phase| phase.exit().is_some()).await;
        stopped.ok().and_then(|phase| phase.exit()).unwrap_or_else(unknown_exit)
    }

    pub async fn turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().await
    }

    pub fn child(&self) -> Option<&Child> {
        self.child.get()
    }

    /// 0 before the launch.
    pub fn pid(&self) -> u32 {
        self.child().map_or(0, Child::pid)
    }

    pub fn is_reaped(&self) -> bool {
        self.child().is_some_and(Child::has_exited)
    }

    /// Has the runtime make the process, and connects its streams. After a failure the process is killed.
    pub async fn launch(
        &self,
        context: &Context,
        shim: &Shim,
        runtime: &Runtime,
        mut call: Call,
        pid_file: &Path,
    ) -> Result<()> {
        runtime.shield_null(&mut call);
        let (prepared, mut call) = Prepared::open(context, shim, &self.id, &self.endpoints, call).await?;
        bundle::remove(pid_file)?;
        call.command.arg("--pid-file").arg(pid_file);

        let launch = shim.reaper.launch();
        let result = runtime.run(context, &shim.reaper, call).await;
        // A runtime that was interrupted may have got as far as the process.
        let child = bundle::read_pid(pid_file).map(|pid| launch.claim(pid));
        if let (Err(_), Ok(child)) = (&result, &child) {
            child.kill();
        }
        let child = result.and(child)?;

        let mut streams = prepared.connect(context, &child).await.inspect_err(|_| child.kill())?;
        if self.is_input_closed.get() {
            streams.close_input();
        }
        self.streams.replace(Some(streams));
        let _ = self.child.set(child);
        Ok(())
    }

    pub async fn signal(&self, context: &Context, signal: u32) -> Result<()> {
        drop(context.wait(self.turn()).await?);
        let child = self.child().ok_or_else(|| Error::FailedPrecondition("process not created".into()))?;
        if child.has_exited() {
            return self.too_late(context).await;
        }
        child.signal(signal.cast_signed()).doing("signal the process")
    }

    /// Answers a kill of a process that is reaped. The caller may delete it next, which needs it to be stopped.
    pub async fn too_late(&self, context: &Context) -> Result<()> {
        context.wait(self.stopped()).await?;
        Err(runtime::already_finished())
    }

    pub async fn resize(&self, context: &Context, width: u32, height: u32) -> Result<()> {
        // The terminal exists only after the launch.
        let _turn = context.wait(self.turn()).await?;
        self.streams.borrow().as_ref().map_or(Ok(()), |streams| streams.resize(width, height))
    }

    /// Also counts if it overtakes the launch.
    pub fn close_input(&self) {
        self.is_input_closed.set(true);
        if let Some(streams) = self.streams.borrow_mut().as_mut() {
            streams.close_input();
        }
    }

    /// Delivers the remaining output, within a limit, and closes all streams.
    pub async fn drain(&self, context: &Context) {
        if let Some(streams) = self.streams.take() {
            streams.drain(context, &self.id).await;
        }
    }
}
