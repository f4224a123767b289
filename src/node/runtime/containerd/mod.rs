//! Starts and supervises containerd, unless an existing container runtime is configured.
//!
//! containerd outlives this process: it has its own process group and a pid file, and the next start adopts it if its
//! configuration is unchanged. Restarting containerd does not stop containers, whose parents are the shims.

mod bare_machine;
pub mod cni_cache;
pub mod config;
pub mod containers;
pub mod default_runtime;
mod drop_ins;
mod duplicates;
mod environment;
pub mod events;
pub mod exec;
pub mod image;
mod log;
pub mod oci;
pub mod pause;
pub mod runtimes;
pub mod selinux;
pub mod sessions;
pub mod shim;
pub mod store;
mod toml_text;
pub(crate) mod unpack;
pub(crate) mod uploads;
pub mod view;

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use nix::mount::{MntFlags, MsFlags};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::Child;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use self::config::Machine;
use self::default_runtime::DefaultRuntime;
use self::environment::Environment;
use self::shim::ShimChoice;
use crate::cgroup_driver::CgroupDriver;
use crate::images::context::{ImageSettings, ImageSources};
use crate::registries::Registries;
use skiff_base::error::ErrorChain;
use skiff_base::fs::{FileError, is_disk_full, write_atomic};
use skiff_base::health::Fault;
use skiff_base::problems::Problems;
use skiff_base::service::Scope;
use skiff_cri::paths::find_program;
use skiff_cri::paths::{Paths, embedded_runtimes};

/// How often to check an adopted containerd, which is not a child process.
const ADOPTED_CHECK_PERIOD: Duration = Duration::from_secs(2);

static REGISTRIES_OUTDATED: Fault = Fault::warning(
    "RegistriesNotApplied",
    "the disk was full, so the changes of registries.yaml have no effect",
    "Make room, and restart skiff.",
);

static CREDENTIALS_WAIT: Fault = Fault::warning(
    "RegistryCredentialsWait",
    "new credentials of registries wait for the end of an exec, an attach, a port-forward or a hook on this node",
    "End those sessions, or restart skiff there.",
);

/// A containerd that exits sooner has failed to start.
const START_LIMIT: Duration = Duration::from_secs(15);

/// After an error that containerd has logged as fatal.
const FATAL_EXIT_CODE: i32 = 1;

/// Time between SIGTERM and giving up.
const STOP_LIMIT: Duration = Duration::from_secs(10);

/// What the node's configuration says about a containerd that skiff starts.
#[derive(Clone)]
pub struct Config {
    pub data_dir: PathBuf,
    pub paths: Paths,
    pub images: ImageSources,
    /// `None` detects the driver.
    pub cgroup_driver: Option<CgroupDriver>,
    /// Runtime handler of pods without a RuntimeClass. `None` is crun or runc.
    pub default_runtime: Option<&'static str>,
    /// Overrides the built-in pause image.
    pub pause_image: Option<String>,
    pub options: Options,
    pub problems: Problems,
}

/// Settings of a containerd that skiff starts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// `None` is overlayfs where that works, else native.
    pub snapshotter: Option<String>,
    pub has_selinux: bool,
    /// A device belongs to the user and the group of its container.
    pub has_nonroot_devices: bool,
    /// `None` is [`DROP_IN_DIR`].
    pub drop_in_dir: Option<PathBuf>,
    /// `None` is skiff's if the node has it.
    pub shim: Option<ShimChoice>,
}

impl Options {
    fn drop_in_dir_in(&self, data_dir: &Path) -> PathBuf {
        self.drop_in_dir.clone().unwrap_or_else(|| data_dir.join(DROP_IN_DIR))
    }
}

/// In the data directory, as with k3s.
const DROP_IN_DIR: &str = "agent/etc/containerd/config.toml.d";

#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error(transparent)]
    DropIn(#[from] drop_ins::DropInError),
    #[error(
        "containerd is not installed: install the packages containerd and runc, use a release of skiff with --runtime-source embedded, or name a running runtime with --container-runtime-endpoint"
    )]
    Missing,
    #[error(transparent)]
    Runtime(#[from] runtimes::MissingRuntime),
    #[error(transparent)]
    Shim(#[from] shim::MissingShim),
    #[error("cannot write {}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error(transparent)]
    File(#[from] FileError),
    #[error("cannot start {}", program.display())]
    Spawn { program: PathBuf, source: io::Error },
    #[error("containerd exited ({status}); its log is {}", log.display())]
    Ended { status: String, log: PathBuf },
    #[error("containerd (pid {pid}) does not stop")]
    Stuck { pid: i32 },
}

/// Keeps containerd running at [`Paths::containerd_socket`]. It is not stopped with the scope.
///
/// The returned token is cancelled once the socket no longer leads to a containerd that is about to be replaced.
pub fn supervise(scope: &Scope, config: impl Into<Config>) -> CancellationToken {
    let config: Config = config.into();
    scope.supervise_with("containerd log", log::path(&config.paths), |path| Box::pin(log::keep_small(path)));

    let settled = CancellationToken::new();
    let waiting = settled.clone();
    scope.supervise("containerd", move || {
        let (config, unsettled) = (config.clone(), settled.clone().drop_guard());
        async move { follow_registries(&config, unsettled).await.map_err(|error| ErrorChain(&error).to_string()) }
    });
    waiting
}

/// Runs containerd until it exits. New mirrors take effect in the running containerd, and new credentials replace it.
async fn follow_registries(config: &Config, unsettled: DropGuard) -> Result<(), StartError> {
    let mut settings = config.images.0.clone();
    let mut unsettled = Some(unsettled);
    loop {
        let current = settings.borrow_and_update().clone();
        tokio::select! {
            ended = run(config, &current.registries, unsettled.take()) => return ended,
            () = until_applicable(&mut settings, &current.registries, &config.paths) => (),
        }
    }
}

/// Returns when the settings have changed, and no session would suffer from applying them.
async fn until_applicable(settings: &mut watch::Receiver<Arc<ImageSettings>>, used: &Registries, paths: &Paths) {
    let _raised = CREDENTIALS_WAIT.clear_on_drop();
    let mut is_waiting = false;
    loop {
        tokio::select! {
            Ok(()) = settings.changed() => (),
            () = sessions::until_none(), if is_waiting => return,
            else => std::future::pending().await,
        }

        let wanted = settings.borrow_and_update().clone();
        if wanted.registries.credentials() == used.credentials() {
            return;
        }
        // The mirrors need not wait. `run` writes them again, and reports a failure.
        let _ = wanted.registries.write_hosts(&paths.registries);
        CREDENTIALS_WAIT.raise("", "");
        is_waiting = true;
    }
}

/// Adopts or starts containerd, and returns when it exits. containerd keeps running if the future is dropped.
async fn run(config: &Config, registries: &Registries, unsettled: Option<DropGuard>) -> Result<(), StartError> {
    let paths = &config.paths;
    let driver = config.cgroup_driver.unwrap_or_else(CgroupDriver::preferred);
    let program = find_program("containerd").ok_or(StartError::Missing)?;
    let default_runtime = choose_default_runtime(config, driver).await?;
    let own_shim = shim::shim_of_node(config.options.shim.as_ref(), &config.data_dir)?;
    let config_path = config_file(paths);
    let log = log::path(paths);

    let for_probe = paths.clone();
    let machine = Scope::blocking(move || probe_machine(&for_probe, driver, own_shim)).await;
    let pause_image = config.pause_image.as_deref().unwrap_or(image::PAUSE_IMAGE);
    let mut options = config.options.clone();
    let drop_ins = drop_ins::read(&options.drop_in_dir_in(&config.data_dir))?;
    // k3s has some of these built in, so its configurations name them.
    let is_missing = |name: &mut String| !config::SNAPSHOTTERS.contains(&name.as_str()) && !drop_ins.has_plugin(name);
    if let Some(name) = options.snapshotter.take_if(is_missing) {
        tracing::warn!(
            "ignoring --snapshotter {name}: run it yourself, and add [proxy_plugins.{name}] in a drop-in file"
        );
    }
    let rendered = config::render(paths, pause_image, default_runtime, &machine, &options);
    let drop_ins = drop_ins.with_defaults(&bare_machine::settings(paths).unwrap_or_default())?;
    let rendered = drop_ins.apply(rendered + &registries.credentials())?;

    match registries.write_hosts(&paths.registries) {
        Err(error) if is_disk_full(&error) => {
            tracing::error!("disk full: changes of registries.yaml take effect when skiff is restarted");
            REGISTRIES_OUTDATED.raise("", "");
        }
        written => {
            written?;
            REGISTRIES_OUTDATED.clear("");
        }
    }
    let unchanged = fs::read_to_string(&config_path).is_ok_and(|old| old == rendered);
    let environment = Environment::wanted();
    if let Some(pid) = running(paths, &config_path) {
        let is_same_runtime = is_same_runtime(pid, &program, &config.data_dir);
        if unchanged && is_same_runtime && Environment::of_process(pid).is_equivalent(&environment) {
            tracing::info!(pid, "adopted the running containerd");
            drop(unsettled);
            return watch_adopted(paths, &config_path).await;
        }
        tracing::info!(pid, "replacing containerd: its version, configuration or environment changed");
        stop(pid).await?;
    }
    drop(unsettled);

    for dir in [&paths.containerd, &paths.cni_bin, &paths.cni_conf, &paths.registries, &paths.run.join("containerd")] {
        write_error(dir, fs::create_dir_all(dir))?;
    }
    cni_cache::remove_damaged(Path::new(cni_cache::DIR), cni_cache::Results::All);
    let output = match fs::OpenOptions::new().create(true).append(true).open(&log) {
        // Only a running containerd can remove images.
        Err(error) if is_disk_full(&error) => fs::OpenOptions::new().write(true).open("/dev/null"),
        opened => opened,
    };
    let output = write_error(&log, output)?;
    let errors = write_error(&log, output.try_clone())?;

    let mut command = Command::new(&program);
    command.arg("--config").arg(&config_path).stdin(Stdio::null()).stdout(output).stderr(errors);
    if let Some(level) = environment.log_level() {
        command.arg("--log-level").arg(level);
    }
    command.env_clear().envs(bare_machine::variables(paths, &program)).envs(environment.variables());
    command.env("PATH", shim::containerd_path(machine.own_shim.as_deref())).process_group(0);
    let mut command = tokio::process::Command::from(command);
    command.kill_on_drop(false);
    let mut child = start(&mut command, &rendered, paths)?;
    let pid = child.id().unwrap_or_default();
    tracing::info!(pid, "started containerd");

    // The policy may have been extended for skiff, so only a failure shows that it is in the way.
    let has_failed = tokio::time::timeout(START_LIMIT, child.wait()).await.is_ok();
    config.problems.set(selinux::CONFINES_CONTAINERD, has_failed.then(selinux::problem).flatten());

    tokio::select! {
        _ = child.wait() => (),
        () = crate::startup_code::release(pid) => (),
    }

    let status = child.wait().await;

    // Its log would tell whether duplicates are the cause, but a full disk may have kept that line out.
    if status.as_ref().is_ok_and(|status| status.code() == Some(FATAL_EXIT_CODE))
        && let Some(without_cri) = duplicates::config_without_cri(&rendered, paths)
    {
        // The fatal error stays the last line of the log.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        duplicates::repair(start(&mut command, &without_cri, paths)?, paths).await;
    }

    let status = status.map_or_else(|error| error.to_string(), |status| status.to_string());
    Err(StartError::Ended { status, log })
}

/// Starts containerd with the configuration `rendered`, so that the next process of skiff finds both.
fn start(command: &mut tokio::process::Command, rendered: &str, paths: &Paths) -> Result<Child, StartError> {
    // It may contain credentials.
    write_atomic(&config_file(paths), rendered.as_bytes(), 0o600)?;

    let program = command.as_std().get_program().into();
    let child = command.spawn().map_err(|source| StartError::Spawn { program, source })?;
    write_error(&pid_file(paths), fs::write(pid_file(paths), child.id().unwrap_or_default().to_string()))?;
    Ok(child)
}

async fn choose_default_runtime(config: &Config, driver: CgroupDriver) -> Result<&'static str, StartError> {
    let config = config.clone();
    let choose = move || DefaultRuntime::choose(config.default_runtime, &config.data_dir, driver, &config.options);
    let chosen = Scope::blocking(choose).await;

    runtimes::require(chosen.handler())?;
    tracing::info!("{chosen}");
    Ok(chosen.handler())
}

fn write_error<T>(path: &Path, result: io::Result<T>) -> Result<T, StartError> {
    result.map_err(|source| StartError::Write { path: path.to_owned(), source })
}

fn pid_file(paths: &Paths) -> PathBuf {
    paths.run.join("containerd/skiff.pid")
}

fn config_file(paths: &Paths) -> PathBuf {
    paths.run.join("containerd/config.toml")
}

/// Of the containerd that skiff has started or adopted, if it runs.
pub fn pid(paths: &Paths) -> Option<i32> {
    running(paths, &config_file(paths))
}

/// The pid in the pid file, if that process is containerd with our configuration file.
fn running(paths: &Paths, config_path: &Path) -> Option<i32> {
    let pid: i32 = fs::read_to_string(pid_file(paths)).ok()?.trim().parse().ok()?;
    let cmdline = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let ours = config_path.as_os_str().as_encoded_bytes();
    cmdline.split(|byte| *byte == 0).any(|argument| argument == ours).then_some(pid)
}

/// Whether the containerd `pid` may stand in for `program`. All those of the host count as one: packages replace them.
fn is_same_runtime(pid: i32, program: &Path, data_dir: &Path) -> bool {
    let cmdline = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let running = Path::new(OsStr::from_bytes(cmdline.split(|byte| *byte == 0).next().unwrap_or_default()));
    let embedded = embedded_runtimes(data_dir);
    running == program || !(running.starts_with(&embedded) || program.starts_with(&embedded))
}

async fn watch_adopted(paths: &Paths, config_path: &Path) -> Result<(), StartError> {
    while running(paths, config_path).is_some() {
        tokio::time::sleep(ADOPTED_CHECK_PERIOD).await;
    }
    Err(StartError::Ended { status: "not our child".into(), log: log::path(paths) })
}

async fn stop(pid: i32) -> Result<(), StartError> {
    let process = Pid::from_raw(pid);
    let _ = kill(process, Signal::SIGTERM);
    let ended = async {
        while kill(process, None).is_ok() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(STOP_LIMIT, ended).await.map_err(|_| StartError::Stuck { pid })
}

fn probe_machine(paths: &Paths, cgroup_driver: CgroupDriver, own_shim: Option<PathBuf>) -> Machine {
    let (can_lower_oom_score, has_overlayfs) = (can_lower_oom_score(), has_overlayfs(&paths.containerd));
    Machine { can_lower_oom_score, has_overlayfs, cgroup_driver, runtimes: runtimes::installed(), own_shim }
}

/// Whether this process holds CAP_SYS_RESOURCE.
pub(crate) fn can_lower_oom_score() -> bool {
    const CAP_SYS_RESOURCE: u32 = 24;
    has_capability(CAP_SYS_RESOURCE)
}

/// Whether the capability with this number is in effect for this process.
pub fn has_capability(number: u32) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let bits = effective.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok()).unwrap_or_default();
    bits >> number & 1 == 1
}

/// Tests whether overlayfs can be mounted in `dir`.
fn has_overlayfs(dir: &Path) -> bool {
    let probe = dir.join(".overlay-probe");
    let parts = ["lower", "upper", "work", "merged"].map(|name| probe.join(name));
    let made = parts.iter().try_for_each(fs::create_dir_all);
    let [lower, upper, work, merged] = &parts;
    let options = format!("lowerdir={},upperdir={},workdir={}", lower.display(), upper.display(), work.display());
    let mount =
        || nix::mount::mount(Some("overlay"), merged, Some("overlay"), MsFlags::empty(), Some(options.as_str()));
    let mounted = made.and_then(|()| Ok(mount()?));
    if mounted.is_ok() {
        let _ = nix::mount::umount2(merged, MntFlags::MNT_DETACH);
    }
    let _ = fs::remove_dir_all(&probe);

    match mounted {
        Ok(()) => true,
        // That says nothing about overlayfs, and another snapshotter would have none of the images and containers.
        Err(error) if is_disk_full(&error) => {
            let was_used = |name: &str| dir.join(format!("io.containerd.snapshotter.v1.{name}/metadata.db")).exists();
            was_used("overlayfs") || !was_used("native")
        }
        Err(_) => false,
    }
}
