//! The installed service of a server, for a command that has to stop and start it.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use super::init::InitSystem;
use super::layout::Layout;
use super::options::Options;
use super::service::{Role, Service};
use skiff_config::service::ServiceCommand;
use skiff_config::site::ServerSettings;

const START_TIMEOUT: Duration = Duration::from_secs(300);

pub struct ServerService {
    init: InitSystem,
    service: Service,
}

impl ServerService {
    /// The one that uses `data_dir`, or `None` if no server is installed. Fails if the installed one uses another.
    pub fn find(data_dir: &Path) -> Result<Option<Self>> {
        let init = InitSystem::detect();
        let layout = Layout::chosen(&Options::of_process()?, &Layout::default());

        let mut other_dir = None;
        for name in Service::installed_names(init, &layout) {
            let service = Service::read(init, &layout, &name)?;
            if service.role != Role::Server {
                continue;
            }
            let dir = service.locations()?.data_dir;
            if dir == data_dir {
                return Ok(Some(Self { init, service }));
            }
            other_dir = Some(dir);
        }

        match other_dir {
            Some(dir) => bail!("the installed server has its data in {}: set --data-dir to that", dir.display()),
            None => Ok(None),
        }
    }

    /// Returns `None` unless exactly one server is installed, and this user may read its settings.
    pub fn command() -> Option<ServiceCommand> {
        let init = InitSystem::detect();
        let layout = Layout::chosen(&Options::of_process().ok()?, &Layout::default());
        let names = Service::installed_names(init, &layout);
        let services = names.iter().filter_map(|name| Service::read(init, &layout, name).ok());

        let mut servers = services.filter(|service| service.role == Role::Server);
        let only = servers.next().filter(|_| servers.next().is_none())?;
        Some(ServiceCommand { flags: only.flags, variables: only.variables })
    }

    pub fn settings(&self) -> Result<ServerSettings> {
        ServerSettings::read(self.service.flags.clone(), self.service.variables.clone())
    }

    /// Its containers go on.
    pub fn stop(&self) {
        self.init.stop(&self.service.name);
    }

    /// Also starts a stopped one. It may not be ready yet afterwards.
    pub fn restart(&self) -> Result<()> {
        let started = self.init.restart(&self.service.name, Instant::now() + START_TIMEOUT);
        started.with_context(|| format!("cannot start the service; {}", self.log_hint()))
    }

    pub fn log_hint(&self) -> String {
        self.init.log_hint(&self.service.name)
    }
}
