//! Exec and attach sessions over WebSocket. The first byte of each message names its channel.

use std::io::{IsTerminal, Read, Write};
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use nix::sys::termios::{self, SetArg, Termios};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use super::api::Api;
use super::fields::to_base64;
use super::prelude::*;
use skiff_base::rand::{SystemRand, name_suffix};
use skiff_object::schema::decode_untyped;

pub const INTERACTIVE: &str = "
    -i, --stdin  Pass standard input to the container
    -t, --tty  Use a terminal
    -q, --quiet  Print only the container's output";
pub const CHUNK_BYTES: usize = 32 << 10;
/// Keeps idle sessions open through load balancers.
pub const PING_INTERVAL: Duration = Duration::from_secs(30);

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const STATUS: u8 = 3;
const RESIZE: u8 = 4;
const CLOSE: u8 = 255;
const INPUT_CHUNKS_MAX: usize = 4;

pub struct Session {
    pub input: Option<Box<dyn Read + Send>>,
    pub output: Box<dyn Write>,
    pub tty: bool,
    /// Do not report an exit code on standard error.
    pub is_quiet: bool,
}

/// Restores the terminal's settings when dropped.
struct RawMode(Termios);

impl Session {
    /// A session with the standard streams of this process.
    pub fn standard(stdin: bool, tty: bool) -> Self {
        let is_terminal = std::io::stdin().is_terminal();
        if stdin && tty && !is_terminal {
            eprintln!("Unable to use a TTY - input is not a terminal or the right kind of file");
        }
        Self {
            input: stdin.then(|| Box::new(std::io::stdin()) as _),
            output: Box::new(std::io::stdout()),
            tty: stdin && tty && is_terminal,
            is_quiet: false,
        }
    }

    /// Runs a command in a container, or attaches to it if there is none.
    pub fn in_container(self, cx: &Context, pod: &Item, container: &str, command: &[String]) -> Result<()> {
        let mut request =
            Request::get(&pod.path(if command.is_empty() { "attach" } else { "exec" })).query("container", container);
        for word in command {
            request = request.parameter("command", word);
        }
        for (name, is_used) in
            [("stdin", self.input.is_some()), ("stdout", true), ("stderr", !self.tty), ("tty", self.tty)]
        {
            request = request.query(name, if is_used { "true" } else { "" });
        }
        self.run(cx.api()?, request, "v5.channel.k8s.io")
    }

    /// Fails with [`Exit`] if the command does.
    pub fn run(self, api: &Api, request: Request, protocol: &str) -> Result<()> {
        let (socket, is_quiet) = (api.run(connect(api, request, protocol))?, self.is_quiet);
        let status = api.runtime.block_on(self.relay(socket))?;
        if let Ok(code) = status.find("details.causes", "reason", "ExitCode").text("message").parse() {
            if !is_quiet {
                eprintln!("command terminated with exit code {code}");
            }
            bail!(Exit(code));
        }
        ensure!(status["status"] == "Success", "{}", status.text("message"));
        Ok(())
    }

    /// Returns the final `Status`.
    async fn relay(mut self, socket: WebSocketStream<TokioIo<Upgraded>>) -> Result<Tree> {
        let _raw_mode = self.tty.then(RawMode::enter).transpose()?;
        let (mut sink, mut source) = socket.split();
        let (sender, mut chunks) = mpsc::channel(INPUT_CHUNKS_MAX);
        if let Some(input) = self.input {
            #[expect(clippy::disallowed_methods, reason = "it ends with the command")]
            std::thread::spawn(move || read_input(input, &sender));
        }
        let mut resized = signal(SignalKind::window_change())?;
        let sending = async {
            let mut message = if self.tty { terminal_size() } else { Message::Ping(Default::default()) };
            while sink.send(message).await.is_ok() {
                message = tokio::select! {
                    Some(chunk) = chunks.recv() => Message::binary(chunk),
                    _ = resized.recv(), if self.tty => terminal_size(),
                    () = tokio::time::sleep(PING_INTERVAL) => Message::Ping(Default::default()),
                };
            }
            // A command can end without reading its input. Its output and status are still to be received.
            std::future::pending().await
        };
        let receiving = async {
            let mut status = None;
            while let Some(Ok(message)) = source.next().await {
                if message.is_close() {
                    break;
                }
                let Message::Binary(data) = message else { continue };
                match &*data {
                    [STDOUT, data @ ..] => self.output.write_all(data).and_then(|()| self.output.flush())?,
                    [STDERR, data @ ..] => std::io::stderr().write_all(data)?,
                    [STATUS, data @ ..] if !data.is_empty() => status = Some(decode_untyped(data)?.tree),
                    _ => (),
                }
            }
            status.context("lost the connection to the container")
        };
        tokio::select! {
            never = sending => never,
            status = receiving => status,
        }
    }
}

impl RawMode {
    fn enter() -> Result<Self> {
        let saved = termios::tcgetattr(std::io::stdin())?;
        let mut raw = saved.clone();
        termios::cfmakeraw(&mut raw);
        termios::tcsetattr(std::io::stdin(), SetArg::TCSANOW, &raw)?;
        Ok(Self(saved))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // Fails only if the terminal is gone.
        let _ = termios::tcsetattr(std::io::stdin(), SetArg::TCSANOW, &self.0);
    }
}

pub async fn connect(api: &Api, request: Request, protocol: &str) -> Result<WebSocketStream<TokioIo<Upgraded>>> {
    let request = request
        .header("connection", "Upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-version", "13")
        .header("sec-websocket-key", &to_base64(name_suffix(&*SystemRand::shared(), 16).as_bytes()))
        .header("sec-websocket-protocol", protocol);
    let upgraded = hyper::upgrade::on(api.open(&request).await?).await.context("unable to upgrade connection")?;
    Ok(WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Client, None).await)
}

fn read_input(mut input: Box<dyn Read + Send>, chunks: &mpsc::Sender<Vec<u8>>) -> Option<()> {
    let mut buffer = vec![STDIN; CHUNK_BYTES];
    while let Ok(len @ 1..) = input.read(&mut buffer[1..]) {
        chunks.blocking_send(buffer[..=len].to_vec()).ok()?;
    }
    chunks.blocking_send(vec![CLOSE, STDIN]).ok()
}

fn terminal_size() -> Message {
    let (width, height) = terminal_size::terminal_size().map_or((80, 24), |(width, height)| (width.0, height.0));
    Message::binary([&[RESIZE], json!({"Width": width, "Height": height}).json().as_bytes()].concat())
}
