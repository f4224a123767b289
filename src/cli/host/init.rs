//! The init system: systemd, OpenRC, or a shell in the background where there is neither.

use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use super::layout::{Layout, ServiceFiles};
use super::options::is_for_installer;
use super::processes::{self, wait_until};
use super::say;
use skiff_base::fs::remove_if_exists;

const STOP_LIMIT: Duration = Duration::from_secs(15);
/// Restarts the program `$0` when it exits.
const SUPERVISOR: &str = r#"
    trap "kill \$child 2>/dev/null; wait \$child; exit 0" TERM INT
    while :; do
        "$0" &
        child=$!
        wait "$child"
        sleep 2
    done"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitSystem {
    Systemd,
    OpenRc,
    None,
}

impl InitSystem {
    pub(crate) fn detect() -> Self {
        if Path::new("/run/systemd/system").is_dir() {
            Self::Systemd
        } else if is_in_path("openrc-run") && is_in_path("rc-service") {
            Self::OpenRc
        } else {
            Self::None
        }
    }

    /// Whether systemd runs, or will when this root is booted, as that of an image is.
    pub(crate) fn has_units(self) -> bool {
        let is_systemd = |init: PathBuf| init.ends_with("systemd");
        let has_systemd =
            || ["/usr/lib/systemd/systemd", "/lib/systemd/systemd"].iter().any(|it| Path::new(it).exists());
        self == Self::Systemd || Path::new("/sbin/init").canonicalize().map_or_else(|_| has_systemd(), is_systemd)
    }

    /// The unit file of a service: in the layout's directory, or wherever systemd has found one.
    pub(crate) fn find_unit(self, layout: &Layout, name: &str) -> Option<PathBuf> {
        let of_systemd = || (self == Self::Systemd).then(|| property(name, "FragmentPath").into());
        Some(layout.unit(name)).filter(|unit| unit.is_file()).or_else(of_systemd).filter(|unit| unit.is_file())
    }

    /// Makes the init system read changed files.
    pub fn reload(self) -> Result<()> {
        if self == Self::Systemd { run("systemctl", &["daemon-reload"]) } else { Ok(()) }
    }

    /// Starts the service at each boot.
    pub(crate) fn enable(self, layout: &Layout, name: &str) -> Result<()> {
        let link = layout.unit_link(name);
        if self != Self::Systemd && self.has_units() && !link.is_symlink() {
            let made = fs::create_dir_all(link.with_file_name("")).and_then(|()| symlink(layout.unit(name), &link));
            made.with_context(|| format!("cannot create {}", link.display()))?;
        }

        match self {
            Self::Systemd => run("systemctl", &["enable", "--quiet", &unit(name)]),
            Self::OpenRc => run("rc-update", &["add", name, "default"]),
            Self::None => Ok(()),
        }
    }

    /// Starts or restarts the service. Whether it then works shows in its ready file.
    pub fn restart(self, name: &str, deadline: Instant) -> Result<()> {
        match self {
            Self::Systemd => {
                // An installation from before systemd has run may have left this.
                stop_in_background(&ServiceFiles::of(name));
                let mut systemctl = detached("systemctl");
                systemctl.args(["restart", &unit(name)]).stdout(Stdio::null()).stderr(Stdio::null());
                let mut systemctl = systemctl.spawn().context("cannot run systemctl")?;
                // The unit has no start timeout. A failure does not count, since systemd keeps trying.
                let has_ended = wait_until(deadline, || !matches!(systemctl.try_wait(), Ok(None)));
                let _ = systemctl.kill();
                let _ = systemctl.wait();
                ensure!(has_ended, "systemctl restart has not returned");
                Ok(())
            }
            Self::OpenRc => run("rc-service", &[name, "restart"]),
            Self::None => start_in_background(name),
        }
    }

    /// Stops the service if it runs. Its containers go on.
    pub fn stop(self, name: &str) {
        // These fail for a service that does not exist, and what still runs afterwards is found by its lock.
        let _ = match self {
            Self::Systemd => run("systemctl", &["stop", &unit(name)]),
            Self::OpenRc => run("rc-service", &["--ifexists", name, "stop"]),
            Self::None => Ok(()),
        };

        let files = ServiceFiles::of(name);
        stop_in_background(&files);
        for file in [files.pid, files.ready] {
            let _ = fs::remove_file(file);
        }
    }

    /// Removes a stopped service and its files in `/etc`, but not what belongs to a package.
    pub fn remove(self, layout: &Layout, name: &str) -> Result<()> {
        let files = ServiceFiles::of(name);
        // These fail for a service that is not enabled.
        let _ = match self {
            Self::Systemd => run("systemctl", &["disable", "--quiet", &unit(name)]),
            Self::OpenRc => run("rc-update", &["delete", name, "default"]),
            Self::None => Ok(()),
        };

        let link = layout.unit_link(name);
        if fs::read_link(&link).is_ok_and(|target| target == layout.unit(name)) {
            remove_if_exists(&link)?;
        }

        let unit = (!layout.is_of_package()).then(|| layout.unit(name));
        let own = [files.openrc_script, files.environment, files.runner, files.upgrade_command];
        for file in own.into_iter().chain(unit).filter(|file| file.exists()) {
            remove_if_exists(&file)?;
        }
        self.reload()
    }

    pub(crate) fn is_active(self, name: &str) -> bool {
        self != Self::Systemd || run("systemctl", &["is-active", "--quiet", &unit(name)]).is_ok()
    }

    /// Whether the service has had to be started again. Only systemd tells.
    pub(crate) fn has_crashed(self, name: &str) -> bool {
        self == Self::Systemd && property(name, "NRestarts") != "0"
    }

    /// Stops the slice of a node's pods, which systemd would otherwise keep.
    pub(crate) fn stop_slice(self, cgroup: &str) {
        if self == Self::Systemd {
            // With the driver cgroupfs there is none.
            let _ = run("systemctl", &["stop", &format!("{}.slice", cgroup.replace('-', "_"))]);
        }
    }

    /// Removes the kubelet's setting for the delay of shutdowns.
    pub(crate) fn release_logind(self) {
        if self == Self::Systemd && fs::remove_file("/run/systemd/logind.conf.d/zz-skiff.conf").is_ok() {
            // Without logind, nothing has read it.
            let _ = run("systemctl", &["kill", "--kill-who=main", "--signal=HUP", "systemd-logind.service"]);
        }
    }

    pub fn log_hint(self, name: &str) -> String {
        match self {
            Self::Systemd => format!("logs: journalctl -u {name} -n 50"),
            Self::OpenRc | Self::None => format!("logs: tail -n 50 {}", ServiceFiles::of(name).log.display()),
        }
    }
}

/// Whether a shell of the caller would find the program.
pub fn is_in_path(program: &str) -> bool {
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).any(|dir| dir.join(program).is_file())
}

/// A command that the hangup of a terminal does not reach.
pub fn detached(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.process_group(0).stdin(Stdio::null());
    command
}

fn unit(name: &str) -> String {
    format!("{name}.service")
}

/// Empty if systemd does not answer.
pub fn property(name: &str, property: &str) -> String {
    let output = detached("systemctl").args(["show", "--value", "-p", property, &unit(name)]).output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned()).unwrap_or_default()
}

fn run(program: &str, args: &[&str]) -> Result<()> {
    // No pipes: a daemon that OpenRC starts would keep them open.
    let mut command = detached(program);
    command.args(args).stdout(Stdio::null()).stderr(Stdio::null());
    let status = command.status().with_context(|| format!("cannot run {program}"))?;
    ensure!(status.success(), "`{program} {}` failed; run it to see why", args.join(" "));
    Ok(())
}

fn start_in_background(name: &str) -> Result<()> {
    let files = ServiceFiles::of(name);
    stop_in_background(&files);

    let log = OpenOptions::new().create(true).append(true).open(&files.log);
    let log = log.with_context(|| format!("cannot write {}", files.log.display()))?;
    let mut shell = Command::new("setsid");
    shell.args(["sh", "-c", SUPERVISOR]).arg(&files.runner).current_dir("/");
    shell.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    for (name, _) in std::env::vars_os().filter(|(name, _)| is_for_installer(&name.to_string_lossy())) {
        shell.env_remove(name);
    }

    let pid = shell.spawn().context("cannot run setsid")?.id();
    fs::write(&files.pid, format!("{pid}\n")).with_context(|| format!("cannot write {}", files.pid.display()))?;
    say(format!("no init system runs here; running in the background, logging to {}", files.log.display()));
    Ok(())
}

fn stop_in_background(files: &ServiceFiles) {
    let Some(pid) = fs::read_to_string(&files.pid).ok().and_then(|text| text.trim().parse().ok()).map(Pid::from_raw)
    else {
        return;
    };
    // The number may be another process's by now.
    let is_supervisor = || processes::arguments(pid).iter().any(|argument| Path::new(argument) == files.runner);
    if !is_supervisor() {
        return;
    }

    let _ = kill(pid, Signal::SIGTERM);
    if !wait_until(Instant::now() + STOP_LIMIT, || !is_supervisor()) {
        // A binary that hangs must not keep its ports. The shell leads a process group, which containerd is not in.
        let _ = killpg(pid, Signal::SIGKILL);
    }
}
