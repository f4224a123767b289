//! Calls of the OCI runtime for one container, and what their failures mean.

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::RangeInclusive;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::Rc;

use rustix::fs::MemfdFlags;
use serde::Deserialize;

use crate::bundle::{RuntimeOptions, Spec};
use crate::context::Context;
use crate::crun::{self, ProgramCache, ReadOnlyProgram};
use crate::error::{Doing, Error, Result};
use crate::reaper::Reaper;

/// The log is in memory, and each failing probe adds to it. A longer one is emptied before the next call.
const LOG_BYTES_MAX: u64 = 256 << 10;
const MESSAGE_BYTES_MAX: u64 = 64 << 10;
const SIGNAL_STATUSES: RangeInclusive<u32> = 129..=192;
/// Beside the state directories of the namespaces, whose names cannot begin with a dot.
const CRUN_VERSION: &str = ".crun-version";

pub struct Runtime {
    options: RuntimeOptions,
    crun: Rc<ProgramCache>,
    state_directory: PathBuf,
    bundle: PathBuf,
    log: PathBuf,
    id: String,
}

/// A call to which flags can be added. The container's ID follows them, and then the operand.
pub struct Call {
    pub command: Command,
    pub operand: Option<String>,
    verb: &'static str,
    /// Collects the runtime's standard error, unless that goes to the container.
    errors: Option<File>,
    /// `command` names it by its descriptor.
    _crun: Option<Rc<ReadOnlyProgram>>,
}

impl Runtime {
    pub fn new(options: RuntimeOptions, crun: Rc<ProgramCache>, namespace: &str, bundle: &Path, id: &str) -> Runtime {
        let state_directory = options.state_directory(namespace);
        Runtime { options, crun, state_directory, bundle: bundle.into(), log: bundle.join("log.json"), id: id.into() }
    }

    pub fn call(&self, verb: &'static str) -> Call {
        let program = self.options.program();
        let crun = self.crun.get(program);
        let mut command = Command::new(crun.as_ref().map_or_else(|| program.into(), |crun| crun.path()));
        command.arg0(program);
        command.arg("--root").arg(&self.state_directory).arg("--log").arg(&self.log).args(["--log-format", "json"]);
        command.args(self.options.systemd_cgroup.then_some("--systemd-cgroup")).arg(verb);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Call { command, operand: None, verb, errors: None, _crun: crun }
    }

    /// Keeps the host's `/dev/null` from a call whose streams a container inherits.
    pub fn shield_null(&self, call: &mut Call) {
        if crun::is_crun(self.options.program()) {
            let null = || crun::open_null().map_or_else(|_| Stdio::null(), Stdio::from);
            call.command.stdin(null()).stdout(null()).stderr(null());
        }
    }

    /// Starts the container without a call. Returns `false` if it takes one.
    pub async fn start_directly(&self, context: &Context, reaper: &Reaper) -> Result<bool> {
        let Some(program) = self.crun.get(self.options.program()) else { return Ok(false) };
        // An unreadable spec may have hooks.
        if !Spec::load(&self.bundle).is_ok_and(|spec| !spec.has_poststart_hooks()) {
            return Ok(false);
        }

        // After a failure, `crun start` does the work or reports the cause.
        if !self.version(context, reaper, &program).await.is_ok_and(|version| crun::is_known_version(&version)) {
            return Ok(false);
        }
        crun::start(&self.state_directory.join(&self.id)).doing("start the container")
    }

    async fn version(&self, context: &Context, reaper: &Reaper, program: &ReadOnlyProgram) -> Result<String> {
        let record = self.state_directory.with_file_name(CRUN_VERSION);
        if let Some(version) = program.saved_version(&record) {
            return Ok(version);
        }

        // crun exits before it looks at the container's ID.
        let mut call = self.call("--version");
        let output = call.keep_output()?;
        self.run(context, reaper, call).await?;

        let version = read_tail(output, 0);
        program.save_version(&record, &version);
        Ok(version)
    }

    /// Can be repeated, also after a call that was killed while the runtime removed its state.
    pub async fn delete(&self, context: &Context, reaper: &Reaper) -> Result<()> {
        let state = self.state_directory.join(&self.id);
        match self.run(context, reaper, self.call("delete").keeping_errors()?).await {
            Err(error) if is_unknown_container(&error) => Ok(()),
            Err(error) if misses_state(&error, &state) => match fs::remove_dir_all(&state) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removal => removal.doing("remove the runtime's state"),
            },
            outcome => outcome,
        }
    }

    /// Kills the runtime if the caller gives up.
    pub async fn run(&self, context: &Context, reaper: &Reaper, mut call: Call) -> Result<()> {
        context.check()?;
        let mut log_start = fs::metadata(&self.log).map_or(0, |log| log.len());
        if log_start > LOG_BYTES_MAX && fs::write(&self.log, "").is_ok() {
            log_start = 0;
        }

        call.command.arg(&self.id).args(call.operand);
        // Wrappers of the runtime look for the spec in their working directory. In a static program,
        // `Command::current_dir` would cost a `fork`.
        std::env::set_current_dir(&self.bundle).doing("enter the bundle")?;
        let child = reaper.spawn(call.command);
        let _ = std::env::set_current_dir("/");

        let status = child?.finish(context).await?.status;
        if status == 0 {
            return Ok(());
        }
        if SIGNAL_STATUSES.contains(&status) {
            return Err(Error::RuntimeKilled(format!(
                "OCI runtime {} was killed by signal {}",
                call.verb,
                status - 128
            )));
        }

        // Only what this call has logged: an older error would mislead.
        let logged = File::open(&self.log).ok().and_then(|log| last_error(&read_tail(log, log_start)));
        let printed = call.errors.map(|errors| read_tail(errors, 0)).filter(|text| !text.is_empty());
        let reason = logged.or(printed).unwrap_or_else(|| format!("{} exited with {status}", self.options.program()));
        Err(Error::Failed(format!("OCI runtime {} failed: {reason}", call.verb)))
    }
}

impl Call {
    /// For calls whose streams no container inherits.
    pub fn keeping_errors(mut self) -> Result<Call> {
        let errors = memory_file()?;
        self.command.stderr(errors.try_clone().doing("duplicate a file")?);
        self.errors = Some(errors);
        Ok(self)
    }

    pub fn give_input(&mut self, input: &[u8]) -> Result<()> {
        let mut file = memory_file()?;
        file.write_all(input).and_then(|()| file.rewind()).doing("buffer the runtime's input")?;
        self.command.stdin(file);
        Ok(())
    }

    /// The file to which the runtime will have written.
    pub fn keep_output(&mut self) -> Result<File> {
        let output = memory_file()?;
        self.command.stdout(output.try_clone().doing("duplicate a file")?);
        Ok(output)
    }
}

/// The runtime has no record of the container.
fn is_unknown_container(error: &Error) -> bool {
    let Error::Failed(text) = error else { return false };
    // The latter is how older versions of crun say it.
    text.contains("does not exist") || text.contains("/status`: No such file or directory")
}

/// crun's `delete` fails for good without its copy of the spec, and names only the path. It removes that copy after
/// the container's cgroup and hooks, so nothing else is left to do.
fn misses_state(error: &Error, state: &Path) -> bool {
    let Error::Failed(text) = error else { return false };
    text.contains(&*state.to_string_lossy()) && state.join("config.json").try_exists().is_ok_and(|exists| !exists)
}

/// containerd takes `NotFound` for a kill that came too late, and anything else for a failure.
pub fn kill_error(error: Error) -> Error {
    let text = error.to_string().to_lowercase();
    if ["process already finished", "not running", "no such process"].iter().any(|phrase| text.contains(phrase)) {
        already_finished()
    } else if is_unknown_container(&error) {
        Error::NotFound("no such container".into())
    } else {
        error
    }
}

pub fn already_finished() -> Error {
    Error::NotFound("process already finished".into())
}

/// Unlike a pipe, it needs no reader, and a hook that keeps it open delays nothing.
fn memory_file() -> Result<File> {
    rustix::fs::memfd_create(c"runtime", MemfdFlags::CLOEXEC).map(File::from).doing("create a file in memory")
}

/// As much as can be read: no caller depends on the text.
fn read_tail(mut file: File, start: u64) -> String {
    let length = file.metadata().map_or(0, |file| file.len());
    let mut bytes = Vec::new();
    if file.seek(SeekFrom::Start(start.max(length.saturating_sub(MESSAGE_BYTES_MAX)))).is_ok() {
        let _ = file.take(MESSAGE_BYTES_MAX).read_to_end(&mut bytes);
    }
    String::from_utf8_lossy(&bytes).trim().to_owned()
}

fn last_error(log: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Line {
        level: String,
        msg: String,
    }

    // runc writes an object on each line, and crun may spread one over several.
    let starts = log.rmatch_indices('{').map(|(at, _)| at).filter(|at| *at == 0 || log[..*at].ends_with('\n'));
    let mut lines = starts.filter_map(|at| serde_json::Deserializer::from_str(&log[at..]).into_iter().next()?.ok());
    lines.find(|line: &Line| line.level == "error").map(|line| line.msg.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_error_is_found_between_warnings_and_torn_lines() {
        let log = "rror\"}\n{\"level\":\"error\",\"msg\":\"old\"}\n\
                   {\n\"msg\": \"new {}\\n\",\n\"level\": \"error\"\n}\n\
                   {\"level\":\"warning\",\"msg\":\"w\"}\n{\"level\":\"err";
        assert_eq!(last_error(log).as_deref(), Some("new {}"));
        assert_eq!(last_error(""), None);
    }

    #[test]
    fn a_kill_that_comes_too_late_is_not_found() {
        let is_not_found = |text: &str| matches!(kill_error(Error::Failed(text.into())), Error::NotFound(_));
        assert!(is_not_found("container not running"));
        assert!(is_not_found("send signal to pidfd: No such process"));
        assert!(is_not_found("container `a` does not exist"));
        assert!(is_not_found("error opening file `/run/a/status`: No such file or directory"));
        assert!(!is_not_found("cannot run runc: No such file or directory"));
        assert!(!is_not_found("permission denied"));
    }
}
