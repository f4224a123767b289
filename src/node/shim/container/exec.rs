//! Further processes in a container. Each has its own turn, so execs start side by side.

use std::collections::BTreeMap;
use std::rc::Rc;

use containerd_shim_protos::api::ExecProcessRequest;
use containerd_shim_protos::events::task::{TaskExecAdded, TaskExecStarted};
use containerd_shim_protos::topics::{TASK_EXEC_ADDED_EVENT_TOPIC, TASK_EXEC_STARTED_EVENT_TOPIC};
use serde_json::value::{RawValue, to_raw_value};
use tokio::task::spawn_local;

use super::{CLEANUP_TIMEOUT, Container};
use crate::bundle;
use crate::context::Context;
use crate::error::{Doing, Error, Result};
use crate::exits::Exit;
use crate::process::{Phase, Process};
use crate::stdio::Endpoints;
use crate::syscalls;

pub struct Exec {
    pub process: Rc<Process>,
    /// The JSON of the OCI spec's `Process`, until the start.
    spec: Vec<u8>,
}

impl Container {
    pub fn add_exec(&self, request: ExecProcessRequest) -> Result<()> {
        let spec = process_spec(&request)?;
        let ExecProcessRequest { exec_id, stdin, stdout, stderr, terminal, .. } = request;
        // It becomes part of file names.
        if exec_id.is_empty() || exec_id.contains('/') {
            return Err(Error::InvalidArgument(format!("invalid exec ID {exec_id:?}")));
        }
        if self.execs.borrow().contains_key(&exec_id) {
            return Err(Error::AlreadyExists(format!("id {exec_id}")));
        }
        if !matches!(self.init.phase(), Phase::Created | Phase::Running) {
            return Err(self.init.phase().refuse("exec"));
        }

        let endpoints = Endpoints { stdin, stdout, stderr, is_terminal: terminal, ..self.init.endpoints };
        let process = Rc::new(Process::new(exec_id.clone(), endpoints));
        self.execs.borrow_mut().insert(exec_id.clone(), Exec { process, spec });
        let event = TaskExecAdded { container_id: self.id(), exec_id, ..Default::default() };
        self.shim.publisher.publish(TASK_EXEC_ADDED_EVENT_TOPIC, &event);
        Ok(())
    }

    pub async fn start_exec(self: &Rc<Self>, context: &Context, exec_id: &str) -> Result<u32> {
        let process = self.process(exec_id)?;
        let _turn = context.wait(process.turn()).await?;
        if process.phase() != Phase::Created {
            return Err(process.phase().refuse("start"));
        }
        self.launch_exec(context, &process).await.inspect_err(|_| process.abandon())?;

        process.enter(Phase::Running);
        let pid = process.pid();
        let event = TaskExecStarted { container_id: self.id(), exec_id: exec_id.into(), pid, ..Default::default() };
        self.shim.publisher.publish(TASK_EXEC_STARTED_EVENT_TOPIC, &event);

        let container = self.clone();
        let process = process.clone();
        spawn_local(async move {
            if let Some(child) = process.child() {
                container.publish_exit(&process, child.exited().await);
            }
        });
        Ok(pid)
    }

    pub async fn delete_exec(&self, context: &Context, exec_id: &str) -> Result<Exit> {
        let process = self.process(exec_id)?;
        let turn = context.wait(process.turn()).await?;
        match process.phase() {
            Phase::Created => process.abandon(),
            Phase::Stopped(_) => (),
            phase => return Err(phase.refuse("delete")),
        }
        drop(turn);

        process.drain(context).await;
        self.execs.borrow_mut().retain(|_, exec| !Rc::ptr_eq(&exec.process, &process));
        Ok(process.stopped().await)
    }

    pub fn exec_with_pid(&self, pid: u32) -> Option<String> {
        let execs = self.execs.borrow();
        execs.iter().find(|(_, exec)| exec.process.pid() == pid && !exec.process.is_reaped()).map(|(id, _)| id.clone())
    }

    /// Returns when the exits of all execs are published. None can start once the first process is reaped.
    pub(super) async fn end_execs(&self) {
        let processes: Vec<_> = self.execs.borrow().values().map(|exec| exec.process.clone()).collect();
        for process in processes {
            // One that was starting has escaped the kill of the whole container.
            drop(process.turn().await);
            if let Some(child) = process.child() {
                child.kill();
                process.stopped().await;
            }
        }
    }

    /// For the deletion of the container. Clients may still wait for an exec, or read its last output.
    pub fn release_execs(&self) {
        for Exec { process, .. } in self.execs.take().into_values() {
            if process.child().is_none() {
                process.abandon();
            }
            spawn_local(async move { process.drain(&Context::detached(CLEANUP_TIMEOUT)).await });
        }
    }

    async fn launch_exec(&self, context: &Context, process: &Process) -> Result<()> {
        if self.init.child().is_none() || self.init.is_reaped() {
            return Err(Error::FailedPrecondition(format!("container {} init process is not running", self.init.id)));
        }
        let spec = self.execs.borrow_mut().get_mut(&process.id).map(|exec| std::mem::take(&mut exec.spec));
        let spec = spec.ok_or_else(|| Error::NotFound(format!("process does not exist {}", process.id)))?;

        // The prefix keeps an exec called `init` or `config` away from the container's files.
        let spec_file = self.bundle.join(format!("exec-{}.json", process.id));
        let pid_file = spec_file.with_extension("pid");
        // A full file system still takes the empty file, and probes come again and again.
        bundle::write(&spec_file, &spec).inspect_err(|_| _ = bundle::remove(&spec_file))?;
        let mut call = self.runtime.call("exec");
        call.command.arg("--detach").arg("--process").arg(&spec_file);
        // runc does this itself. With crun the process would keep the shim's score, and the kernel would kill it last.
        if let Some(score) = bundle::Spec::load(&self.bundle)?.oom_score() {
            syscalls::with_oom_score(&mut call.command, score);
        }
        let result = process.launch(context, &self.shim, &self.runtime, call, &pid_file).await;

        // At the latest they go with the bundle.
        let _ = bundle::remove(&spec_file);
        let _ = bundle::remove(&pid_file);
        result
    }
}

/// The request decides about the terminal, whatever its spec says. All other fields pass unread.
fn process_spec(request: &ExecProcessRequest) -> Result<Vec<u8>> {
    let terminal = to_raw_value(&request.terminal).doing("encode the process")?;
    let mut fields: BTreeMap<String, &RawValue> = serde_json::from_slice(&request.spec.value)
        .map_err(|error| Error::InvalidArgument(format!("malformed process: {error}")))?;
    fields.insert("terminal".into(), &terminal);
    serde_json::to_vec(&fields).doing("encode the process")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_overrides_only_the_terminal_of_the_spec() {
        let mut request = ExecProcessRequest::new();
        assert!(matches!(process_spec(&request), Err(Error::InvalidArgument(_))));
        request.spec.mut_or_insert_default().value = br#"{"terminal":true,"new":[18446744073709551615]}"#.into();
        assert_eq!(process_spec(&request).unwrap(), br#"{"new":[18446744073709551615],"terminal":false}"#);
    }
}
