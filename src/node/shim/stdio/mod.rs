//! The standard streams of a process: pipes or a terminal on its side, FIFOs, a file or a logger on the other.
//!
//! The shim is a reader of each FIFO that it writes. While containerd is down, output therefore fills the FIFO and then
//! blocks the process, instead of killing it with SIGPIPE. It is a writer of the input's FIFO until `CloseIO`, so the
//! input survives a restart of containerd too.

mod copy;
mod destination;
mod logger;
mod terminal;

use std::fs::{self, OpenOptions};
use std::future::pending;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt, fchown};
use std::path::Path;
use std::rc::{Rc, Weak};
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::pipe::PipeFlags;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use crate::context::Context;
use crate::error::{Doing, Result};
use crate::log;
use crate::reaper::Child;
use crate::runtime::Call;
use crate::service::Shim;
use copy::copy;
use destination::Destination;
use logger::Logger;
use terminal::ConsoleSocket;

/// For the reader of a FIFO to appear, a logger to get ready, and the runtime's terminal to arrive.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// A process in the background can keep the output open for ever.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// What containerd asks for. An empty name is `/dev/null`.
pub struct Endpoints {
    pub stdin: String,
    pub stdout: String,
    pub stderr: String,
    pub is_terminal: bool,
    /// The owner of the pipes, so that root in a user namespace can open `/dev/stdout`.
    pub uid: u32,
    pub gid: u32,
}

/// Streams whose process does not exist yet.
pub struct Prepared {
    streams: Streams,
    wiring: Wiring,
}

enum Wiring {
    Pipes { input: Option<(OwnedFd, OwnedFd)>, outputs: Vec<(OwnedFd, Sink)> },
    Terminal { socket: ConsoleSocket, input: Option<OwnedFd>, output: Sink },
}

#[derive(Default)]
pub struct Streams {
    input: Option<JoinHandle<()>>,
    input_writer: Option<OwnedFd>,
    outputs: Vec<JoinHandle<()>>,
    terminal: Weak<OwnedFd>,
    logger: Option<Logger>,
}

struct Sink {
    writer: OwnedFd,
    _reader: Option<OwnedFd>,
}

impl Prepared {
    /// Opens containerd's side, and adds the process's side to `call`.
    pub async fn open(
        context: &Context,
        shim: &Shim,
        id: &str,
        endpoints: &Endpoints,
        mut call: Call,
    ) -> Result<(Prepared, Call)> {
        let context = &context.at_most(CONNECT_TIMEOUT);
        let mut streams = Streams::default();

        let [stdout, stderr] = match Destination::parse(&endpoints.stdout)? {
            Destination::Paths => [open_path(context, &endpoints.stdout).await?, {
                // A terminal has one output, and nobody may be reading the other.
                if endpoints.is_terminal { None } else { open_path(context, &endpoints.stderr).await? }
            }],
            Destination::File(path) => [Some(create_file(&path)?), Some(create_file(&path)?)],
            Destination::Logger(program) => {
                let (logger, pipes) = Logger::start(context, shim, id, &program).await?;
                streams.logger = Some(logger);
                pipes.map(|pipe| Some(Sink::of(pipe)))
            }
        };
        let mut input = None;
        if !endpoints.stdin.is_empty() {
            input = Some(open(&endpoints.stdin, OFlags::RDONLY).doing(format_args!("open {}", endpoints.stdin))?);
            let writer = open(&endpoints.stdin, OFlags::WRONLY).doing(format_args!("open {}", endpoints.stdin))?;
            streams.input_writer = Some(writer);
        }

        if endpoints.is_terminal {
            let socket = ConsoleSocket::bind(shim.scratch_path())?;
            call.command.arg("--console-socket").arg(socket.path());
            let output = match stdout {
                Some(sink) => sink,
                None => Sink::of(open("/dev/null", OFlags::WRONLY).doing("open /dev/null")?),
            };
            return Ok((
                Prepared { streams, wiring: Wiring::Terminal { socket, input, output } },
                call.keeping_errors()?,
            ));
        }

        let mut outputs = Vec::new();
        if let Some(sink) = stdout {
            let (reader, writer) = owned_pipe(endpoints)?;
            call.command.stdout(writer);
            outputs.push((non_blocking(reader)?, sink));
        }
        if let Some(sink) = stderr {
            let (reader, writer) = owned_pipe(endpoints)?;
            call.command.stderr(writer);
            outputs.push((non_blocking(reader)?, sink));
        }
        let input = match input {
            Some(fifo) => {
                let (reader, writer) = owned_pipe(endpoints)?;
                call.command.stdin(reader);
                Some((fifo, non_blocking(writer)?))
            }
            None => None,
        };
        Ok((Prepared { streams, wiring: Wiring::Pipes { input, outputs } }, call))
    }

    /// Begins to copy. Until then, what a failing runtime prints stays out of the container's log.
    pub async fn connect(self, context: &Context, child: &Child) -> Result<Streams> {
        let Prepared { mut streams, wiring } = self;
        match wiring {
            Wiring::Pipes { input, outputs } => {
                let reader = input.is_some().then_some(child);
                // A process may well end without reading its input.
                streams.input =
                    input.map(|(fifo, pipe)| spawn_local(async move { _ = copy(&fifo, &pipe, pending()).await }));
                streams.outputs.extend(
                    outputs.into_iter().map(|(pipe, sink)| spawn_local(copy_output(pipe, sink, reader.cloned()))),
                );
            }
            Wiring::Terminal { socket, input, output } => {
                let master = Rc::new(context.at_most(CONNECT_TIMEOUT).wait(socket.receive()).await??);
                streams.terminal = Rc::downgrade(&master);

                let (hand_over, unread) = oneshot::channel();
                let child = child.clone();
                streams.input = Some(spawn_local(discard_input(unread)));
                streams.outputs.push(spawn_local(async move {
                    terminal::relay(master, input.as_ref(), output, child).await;
                    let _ = input.map(|fifo| hand_over.send(fifo));
                }));
            }
        }
        Ok(streams)
    }
}

impl Streams {
    /// The process reads the end of its input once containerd has closed the FIFO too.
    pub fn close_input(&mut self) {
        self.input_writer = None;
    }

    pub fn resize(&self, width: u32, height: u32) -> Result<()> {
        self.terminal.upgrade().map_or(Ok(()), |master| terminal::resize(&master, width, height))
    }

    pub async fn drain(mut self, context: &Context, id: &str) {
        let copied = async {
            for output in &mut self.outputs {
                let _ = output.await;
            }
        };
        if context.at_most(DRAIN_TIMEOUT).wait(copied).await.is_err() {
            log::warn(id, "the output did not end in time: the rest is dropped");
        }

        let logger = self.logger.take();
        drop(self);
        if let Some(logger) = logger {
            logger.stop().await;
        }
    }
}

impl Drop for Streams {
    fn drop(&mut self) {
        self.input.iter().chain(&self.outputs).for_each(JoinHandle::abort);
    }
}

impl Sink {
    fn of(writer: OwnedFd) -> Sink {
        Sink { writer, _reader: None }
    }
}

/// containerd ends the input as soon as either output ends, and `cat >FILE` closes its output at once. So the sink
/// stays open for as long as the `reader` of an input lives.
async fn copy_output(pipe: OwnedFd, sink: Sink, reader: Option<Child>) {
    log::warn_if_failed("", copy(&pipe, &sink.writer, pending()).await.doing("copy the output of a process"));
    drop(pipe);
    if let Some(reader) = reader {
        reader.exited().await;
    }
}

/// Reads what is typed after a terminal has ended. If containerd's write failed, it would drop the output that it has not
/// read yet. If that write blocked, it would never delete the process.
async fn discard_input(unread: oneshot::Receiver<OwnedFd>) {
    let Ok(fifo) = unread.await else { return };
    let discarded = async { copy(&fifo, &open("/dev/null", OFlags::WRONLY)?, pending()).await };
    log::warn_if_failed("", discarded.await.doing("discard the input of a terminal"));
}

async fn open_path(context: &Context, path: &str) -> Result<Option<Sink>> {
    if path.is_empty() {
        return Ok(None);
    }
    let is_fifo = fs::metadata(path).doing(format_args!("open {path}"))?.file_type().is_fifo();
    if !is_fifo {
        return open(path, OFlags::WRONLY | OFlags::APPEND).map(Sink::of).map(Some).doing(format_args!("open {path}"));
    }

    // containerd opens its end in the background. If the process came and went before that, its output would be lost
    // and containerd would wait for ever.
    let mut pause = Duration::from_millis(1);
    let writer = loop {
        match open(path, OFlags::WRONLY) {
            Err(Errno::NXIO) => context.wait(sleep(pause)).await.doing(format_args!("find a reader of {path}"))?,
            result => break result.doing(format_args!("open {path}"))?,
        }
        pause = (pause * 2).min(Duration::from_millis(100));
    };
    let reader = open(path, OFlags::RDONLY).doing(format_args!("open {path}"))?;
    Ok(Some(Sink { writer, _reader: Some(reader) }))
}

fn create_file(path: &Path) -> Result<Sink> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory).doing(format_args!("create {}", directory.display()))?;
    }
    let file = OpenOptions::new().append(true).create(true).mode(0o644).custom_flags(libc::O_NONBLOCK).open(path);
    file.map(|file| Sink::of(file.into())).doing(format_args!("open {}", path.display()))
}

fn open(path: &str, flags: OFlags) -> rustix::io::Result<OwnedFd> {
    rustix::fs::open(path, flags | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOCTTY, Mode::empty())
}

fn pipe() -> Result<(OwnedFd, OwnedFd)> {
    rustix::pipe::pipe_with(PipeFlags::CLOEXEC).doing("create a pipe")
}

fn owned_pipe(endpoints: &Endpoints) -> Result<(OwnedFd, OwnedFd)> {
    let (reader, writer) = pipe()?;
    fchown(&reader, Some(endpoints.uid), Some(endpoints.gid)).doing("change the owner of a pipe")?;
    Ok((reader, writer))
}

/// Only for the shim's end: programs expect theirs to block.
fn non_blocking(end: OwnedFd) -> Result<OwnedFd> {
    rustix::io::ioctl_fionbio(&end, true).doing("make a stream non-blocking")?;
    Ok(end)
}
