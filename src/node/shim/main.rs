//! A containerd shim for runc and crun that takes the place of `containerd-shim-runc-v2`: see
//! docs/development/design/shim.md.
//!
//! containerd runs it with an action. Without one it is the server that `start` leaves behind, the parent of the
//! containers. All of the server's state lives on one thread; only mounts and unmounts run on another.

mod actions;
mod bundle;
mod cgroup;
mod container;
mod context;
mod crun;
mod error;
mod events;
mod exits;
mod flags;
mod log;
mod process;
mod reaper;
mod rootfs;
mod runtime;
mod server;
mod service;
mod socket;
mod stdio;
mod syscalls;
mod volumes;
mod wire;

use std::io::{Read, Write};
use std::process::ExitCode;

use error::{Doing, Result};
use flags::{Action, Flags};

const RUNTIME_TYPE: &str = "io.containerd.runc.v2";
const VERSION: &str = concat!("skiff-", env!("CARGO_PKG_VERSION"));
const INPUT_BYTES_MAX: u64 = 10 << 20;

fn main() -> ExitCode {
    match Flags::parse(std::env::args().skip(1)).and_then(run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "{RUNTIME_TYPE}: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(flags: Flags) -> Result<()> {
    let answer = match flags.action {
        Action::Serve => return server::run(flags),
        Action::Hold => return read_input().map(drop),
        Action::Start => actions::start(&flags, &read_input()?)?,
        Action::Delete => actions::delete(&flags)?,
        Action::Info => actions::info(&read_input()?)?,
        Action::Version => format!("containerd-shim-runc-v2:\n  Version:  {VERSION}\n").into_bytes(),
    };
    let mut stdout = std::io::stdout();
    stdout.write_all(&answer).and_then(|()| stdout.flush()).doing("write the answer")
}

fn read_input() -> Result<Vec<u8>> {
    let mut input = Vec::new();
    std::io::stdin().take(INPUT_BYTES_MAX).read_to_end(&mut input).doing("read the standard input")?;
    Ok(input)
}
