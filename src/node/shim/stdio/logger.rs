//! A program that takes the output of a process: it reads descriptors 3 and 4, and closes 5 when it is ready.

use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;
use tokio::time::timeout;

use super::destination::Program;
use super::{non_blocking, pipe};
use crate::context::Context;
use crate::error::{Doing, Error, Result};
use crate::reaper::Child;
use crate::service::Shim;
use crate::syscalls;

/// To read the rest and end by itself.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
const TERMINATION_TIMEOUT: Duration = Duration::from_secs(12);

/// Killed when dropped.
pub struct Logger(Child);

impl Logger {
    /// Also returns the pipes for the standard output and error.
    pub async fn start(context: &Context, shim: &Shim, id: &str, program: &Program) -> Result<(Logger, [OwnedFd; 2])> {
        let (stdout_reader, stdout) = pipe()?;
        let (stderr_reader, stderr) = pipe()?;
        let (readiness, readiness_writer) = pipe()?;

        let mut command = Command::new(&program.path);
        command
            .args(&program.arguments)
            .env_clear()
            .env("CONTAINER_ID", id)
            .env("CONTAINER_NAMESPACE", &shim.namespace);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        syscalls::pass_files(&mut command, [stdout_reader, stderr_reader, readiness_writer]).doing("pass the pipes")?;
        let logger = Logger(shim.reaper.spawn(command)?);

        let mut readiness = Receiver::from_owned_fd(readiness).doing("watch the logging binary")?;
        let count = context.wait(readiness.read(&mut [0])).await?.doing("wait for the logging binary")?;
        if count == 0 && program.confirms_readiness {
            return Err(Error::Failed("logging binary did not call ready".into()));
        }
        Ok((logger, [non_blocking(stdout)?, non_blocking(stderr)?]))
    }

    /// Its pipes must be closed.
    pub async fn stop(self) {
        if timeout(EXIT_TIMEOUT, self.0.exited()).await.is_err() && self.0.signal(libc::SIGTERM).is_ok() {
            let _ = timeout(TERMINATION_TIMEOUT, self.0.exited()).await;
        }
    }
}

impl Drop for Logger {
    fn drop(&mut self) {
        self.0.kill_group();
    }
}
