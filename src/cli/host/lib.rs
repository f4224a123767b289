//! skiff on its machine: installing it as a service, upgrading, rolling back, stopping and removing it.
//!
//! The only crate that manages services of systemd and OpenRC. It reads the files that any release has installed, and the
//! previous release reads its files after a rollback, so their formats are fixed: see `docs/development/design/host.md`.

mod activation;
mod attempt;
mod backup;
mod downgrade;
mod edits;
mod environment;
mod erase;
pub mod foreign;
pub mod format;
mod identity;
mod init;
mod install;
mod k3s;
mod killall;
mod layout;
mod links;
pub mod machine;
#[cfg(test)]
mod mounted_tests;
mod neighbours;
pub mod notify;
mod options;
mod overrides;
mod ownership;
mod processes;
mod quoting;
pub mod ranges;
mod request;
mod rollback;
mod server;
pub mod server_token;
mod service;
mod templates;
mod uninstall;
mod upgrade;

use std::fmt::Display;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::signal::unix::{SignalKind, signal};

use init::InitSystem;
use layout::Layout;
use options::Options;
pub use ownership::{note_older_files, stamp_lock};
pub use quoting::quote;
pub use server::ServerService;
use skiff_config::host::{HostCommand, Locations};

/// Runs the command. Its error is the last line of the output, which a Plan shows in its status.
pub fn run(command: HostCommand) -> ExitCode {
    match try_run(command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "[skiff] error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Does what `skiff killall` does, for the node of this process, which must be about to exit. Blocks.
pub fn kill_node(data_dir: PathBuf) -> Result<()> {
    let target = killall::Target { services: Vec::new(), locations: vec![Locations::in_dir(data_dir)] };
    target.stop(InitSystem::detect(), Duration::ZERO)
}

fn try_run(command: HostCommand) -> Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "must run as root: use sudo");
    let init = InitSystem::detect();
    let options = Options::of_process()?;
    // Before looking for the installed service: a package has the units of both roles.
    if matches!(command, HostCommand::Install { .. } | HostCommand::Upgrade { .. }) {
        Layout::default().refuse_package()?;
    }
    if matches!(command, HostCommand::Install { .. } | HostCommand::Rollback) {
        outlive_terminal()?;
    }

    match command {
        HostCommand::Install { arguments } => install::run(init, options, arguments),
        HostCommand::Upgrade { file, to, channel } => {
            let source = upgrade::Source::of(file, to, channel, &options);
            upgrade::run(init, options, source)
        }
        HostCommand::Rollback => rollback::run(init, options),
        HostCommand::Killall(target) => killall::run(init, &options, target.data_dir),
        HostCommand::Uninstall { target, yes } => uninstall::run(init, &options, target.data_dir, yes),
    }
}

/// Restarting the service may well end the ssh session, and the run still has to reach its verdict.
///
/// The handler stays for the life of the process. Unlike an ignored signal, a service does not inherit it.
fn outlive_terminal() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _entered = runtime.enter();
    Ok(signal(SignalKind::hangup()).map(drop)?)
}

/// A terminal that has gone away is no reason to stop in the middle.
fn say(text: impl Display) {
    let _ = writeln!(std::io::stdout(), "[skiff] {text}");
}
