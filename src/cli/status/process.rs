//! What a server or agent leaves in its data directory for `skiff status`: how it was started, whether it runs, and the
//! error with which it ended.
//!
//! Nothing else depends on these files, so a failure to write them never stops a start.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::process::{FlockType, fcntl_getlk};
use serde::{Deserialize, Serialize};

use super::report::MachineRole;
use skiff_base::{address, fs};
use skiff_cluster::kubeconfig::Kubeconfig;
use skiff_config::host::PROCESS_LOCK;
use skiff_config::{AgentConfig, ServerConfig};
use skiff_host::notify;

const RECORD: &str = "process.json";

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Process {
    /// Not recorded, because the directory may be moved.
    #[serde(skip)]
    pub data_dir: PathBuf,
    pub role: MachineRole,
    pub name: String,
    pub version: String,
    /// A server's own URL; for an agent, `--server`.
    pub url: String,
    pub kubeconfig: Option<PathBuf>,
    pub snapshot_dir: Option<PathBuf>,
    /// The systemd service that it runs in.
    pub unit: Option<String>,
    /// Its standard error, if that is a file.
    pub log_file: Option<PathBuf>,
    /// Those that are not defaults, without secrets.
    pub settings: Vec<String>,
    /// The error with which it ended.
    pub failure: Option<String>,
}

impl Process {
    pub fn of_server(config: &ServerConfig) -> Self {
        let has_snapshots = !config.witness && config.datastore.is_none();
        let role = if config.witness { MachineRole::Witness } else { MachineRole::Server };
        Self {
            url: Kubeconfig::from(config).url,
            kubeconfig: (!config.witness).then(|| config.kubeconfig.clone()),
            snapshot_dir: has_snapshots.then(|| config.machine.snapshot_folder.clone()),
            ..Self::own(role, &config.data_dir, &config.node.name, &config.given)
        }
    }

    pub fn of_agent(config: &AgentConfig) -> Self {
        Self {
            url: format!("https://{}", address::join_host_port(&config.server.host, config.server.port)),
            ..Self::own(MachineRole::Agent, &config.data_dir, &config.node.name, &config.given)
        }
    }

    fn own(role: MachineRole, data_dir: &Path, name: &str, settings: &[String]) -> Self {
        // A terminal's processes are in a service too, but they have no manager to notify.
        let cgroups = notify::has_manager().then(|| std::fs::read_to_string("/proc/self/cgroup").ok()).flatten();
        Self {
            data_dir: data_dir.to_owned(),
            role,
            name: name.to_owned(),
            version: skiff_base::version::VERSION.to_owned(),
            url: String::new(),
            kubeconfig: None,
            snapshot_dir: None,
            unit: cgroups.as_deref().and_then(unit_in),
            log_file: std::fs::read_link("/proc/self/fd/2").ok().filter(|path| path.is_absolute() && path.is_file()),
            settings: settings.to_vec(),
            failure: None,
        }
    }

    /// The last process that was started in `data_dir`.
    pub fn read(data_dir: &Path) -> Result<Option<Self>> {
        let path = data_dir.join(RECORD);
        let Some(text) = fs::read_if_exists(&path)? else { return Ok(None) };
        let process: Self = serde_json::from_str(&text).with_context(|| format!("{} is damaged", path.display()))?;
        Ok(Some(Self { data_dir: data_dir.to_owned(), ..process }))
    }

    /// Only for other processes: closing the file would release the caller's own lock.
    pub fn is_running(&self) -> bool {
        let Ok(file) = File::open(self.data_dir.join(PROCESS_LOCK)) else { return false };
        fcntl_getlk(&file, &FlockType::WriteLock.into()).is_ok_and(|holder| holder.is_some())
    }

    /// Calls `run` as this process. One that is started by mistake beside a running one records nothing.
    pub fn record(mut self, run: impl FnOnce() -> Result<()>) -> Result<()> {
        let Ok(_lock) = self.lock() else { return run() };
        let _ = self.write();

        run().inspect_err(|error| {
            self.failure = Some(format!("{error:#}"));
            let _ = self.write();
        })
    }

    /// Where to read the log, for the middle of a sentence.
    pub fn log(&self) -> String {
        match (&self.log_file, &self.unit) {
            (Some(file), _) => format!("its log (`tail -n 50 {}`)", file.display()),
            (None, Some(unit)) => format!("its log (`journalctl -u {unit} -n 50`)"),
            (None, None) => "its log".to_owned(),
        }
    }

    fn lock(&self) -> Result<File> {
        fs::private_dir(&self.data_dir)?;
        let path = self.data_dir.join(PROCESS_LOCK);
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
        fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive)?;
        // Without the stamp, an uninstaller does not notice a later copy of the directory.
        let _ = skiff_host::stamp_lock(&self.data_dir, &file);
        Ok(file)
    }

    fn write(&self) -> Result<()> {
        Ok(fs::write_atomic(&self.data_dir.join(RECORD), &serde_json::to_vec_pretty(self)?, 0o600)?)
    }
}

/// The innermost service in the paths of `/proc/self/cgroup`.
pub(super) fn unit_in(cgroups: &str) -> Option<String> {
    cgroups.rsplit(['/', '\n']).find_map(|part| part.strip_suffix(".service")).map(str::to_owned)
}
