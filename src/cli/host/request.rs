//! Decides which service an installation sets up: from its arguments and variables, and from what is installed.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

use super::attempt::Change;
use super::environment::{EnvironmentFile, K3S_MARKER, NO_PLANS_MARKER};
use super::identity::Identity;
use super::init::InitSystem;
use super::layout::{ETC_DIR, Layout};
use super::options::{Options, Switch, Variables};
use super::quoting::{refuse_control, split_words};
use super::service::{Role, Service};
use super::{k3s, say};
use skiff_config::host::flag_value;
use skiff_config::{DATA_DIR, secrets};

const URL: &str = "SKIFF_URL";
/// Matches no flag in [`flag_value`].
const NO_SHORT_FLAG: char = '-';

pub struct Request {
    pub service: Service,
    /// The environment file of the installed service, if this run keeps its settings.
    pub kept: Option<EnvironmentFile>,
    /// A service of the other role that has to go.
    pub replaced: Option<Service>,
    pub uses_k3s_variables: bool,
}

impl Request {
    /// Without arguments, an installed service keeps its role, flags and variables. Arguments replace them.
    pub fn read(init: InitSystem, options: &mut Options, arguments: Vec<String>) -> Result<Self> {
        let uses_k3s_variables = k3s::adopt_variables(options)?;
        let arguments = match options.text("EXEC").filter(|_| arguments.is_empty()) {
            Some(words) => split_words(words).context("SKIFF_INSTALL_EXEC")?,
            None => arguments,
        };

        let keeps_settings = arguments.is_empty() && !options.is_on(Switch::ChangeRole);
        let request = match keeps_settings.then(|| find_installed(init, options)).transpose()?.flatten() {
            Some(installed) => keep(installed, options)?,
            None => {
                let mut service = from_arguments(options, arguments)?;
                // New flags do not move an installation.
                if let Some(installed) = same_name(init, &service).filter(|it| !it.layout.is_of_package()) {
                    service.layout = Layout::chosen(options, &installed.layout);
                }
                require_token(&service, options)?;
                Self {
                    replaced: find_replaced(init, options, &service)?,
                    service,
                    kept: None,
                    uses_k3s_variables: false,
                }
            }
        };

        refuse_control_characters(&request.service)?;
        Ok(Self { uses_k3s_variables: uses_k3s_variables || request.uses_k3s_variables, ..request })
    }

    /// Returns `None` if the installed `service` has no secret flag that can become a variable.
    pub fn hiding_secrets(mut service: Service) -> Result<Option<Self>> {
        if !hide_installed_secrets(&mut service) {
            return Ok(None);
        }
        let kept = EnvironmentFile::read(&service.files().environment)?;
        Ok(Some(Self { service, uses_k3s_variables: kept.has_marker(K3S_MARKER), kept: Some(kept), replaced: None }))
    }

    /// What of `running` has to run afterwards. Another version changes none of it. A run that only changes settings
    /// may change what it names: the data directory, the node's name, or the cluster of an agent.
    pub(crate) fn expected(
        &self,
        options: &Options,
        mut running: Identity,
        change: Change,
        data_dir: &Path,
    ) -> Identity {
        if options.is_on(Switch::ChangeCluster) || options.is_on(Switch::ChangeRole) {
            return Identity::default();
        }
        if change == Change::Version {
            return running;
        }

        let flags = if self.kept.is_some() { &[][..] } else { &self.service.flags[..] };
        let given = if self.kept.is_some() { &options.variables } else { &self.service.variables };
        let names = |known_flags: &[(&str, char)], variables: &[&str]| {
            known_flags.iter().any(|(long, short)| flag_value(flags, long, *short).is_some())
                || variables.iter().any(|name| given.contains_key(*name))
        };
        // A configuration file may not have the key, and then names nothing.
        let names_dir = names(&[("data-dir", 'd')], &["SKIFF_DATA_DIR"])
            || (names(&[("config", 'c')], &["SKIFF_CONFIG_FILE"]) && data_dir != Path::new(DATA_DIR));
        if names_dir && !running.is_kept_in(&Identity::in_dir(data_dir, self.service.role)) {
            say(format!("warning: the data in {} stays there, and is no longer used", running.data_dir.display()));
            return Identity::default();
        }
        if names(&[("node-name", NO_SHORT_FLAG)], &["SKIFF_NODE_NAME"]) {
            running.node = None;
        }
        if names(&[("token", 't'), ("token-file", NO_SHORT_FLAG)], &["SKIFF_TOKEN", "SKIFF_TOKEN_FILE"]) {
            running.authority = None;
        }
        running
    }
}

/// The installed service that a command without arguments is about.
pub fn find_installed(init: InitSystem, options: &Options) -> Result<Option<Service>> {
    let layout = Layout::chosen(options, &Layout::default());
    let wanted_name = options.name()?;
    // Another data directory asks for another installation.
    let wanted_dir = options.variables.get("SKIFF_DATA_DIR").filter(|dir| !dir.is_empty() && wanted_name.is_none());

    let mut found: Option<Service> = None;
    for name in Service::installed_names(init, &layout).iter().filter(|name| wanted_name.is_none_or(|it| it == *name)) {
        let service = Service::read(init, &layout, name)?;
        if let Some(dir) = wanted_dir
            && service.locations()?.data_dir != Path::new(dir)
        {
            continue;
        }
        if let Some(first) = &found {
            bail!("both {} and {name} are installed; set SKIFF_INSTALL_NAME to one of them", first.name);
        }
        found = Some(service);
    }
    Ok(found)
}

/// The installed service that `service` takes the place of, if it can be read.
pub fn same_name(init: InitSystem, service: &Service) -> Option<Service> {
    Service::read(init, &service.layout, &service.name).ok()
}

pub fn from_arguments(options: &Options, mut arguments: Vec<String>) -> Result<Service> {
    // The service would print its help and exit, for ever.
    let asks_for_help = arguments.iter().any(|argument| argument == "--help" || argument == "-h");
    ensure!(!asks_for_help, "`skiff server --help` and `skiff agent --help` list the flags of the service");

    let mut variables = options.service_variables();
    let role = match arguments.first().map(|first| (first, Role::parse(first))) {
        Some((_, Some(role))) => {
            arguments.remove(0);
            role
        }
        Some((first, None)) if !first.starts_with('-') => bail!("expected 'server', 'agent' or a flag, not '{first}'"),
        _ if variables.get(URL).is_some_and(|url| !url.is_empty()) => Role::Agent,
        _ => Role::Server,
    };
    hide_secrets(&mut arguments, &mut variables)?;

    Ok(Service {
        name: options.name()?.unwrap_or(role.default_name()).to_owned(),
        role,
        program: None,
        flags: arguments,
        unit_arguments: None,
        variables,
        layout: Layout::chosen(options, &Layout::default()),
    })
}

/// Everybody can read a unit and the arguments of a process, so secret flags become variables. Changes nothing if it fails.
fn hide_secrets(flags: &mut Vec<String>, variables: &mut Variables) -> Result<()> {
    let mut public = flags.clone();
    let secrets = secrets::take_from(&mut public);
    if let Some((variable, _)) = secrets.iter().find(|(_, values)| values.len() > 1) {
        bail!(
            "{variable} takes one value, and every user could read a repeated flag for it: list the values in \
             {ETC_DIR}/config.yaml, and give that file the mode 600"
        );
    }

    *flags = public;
    variables.extend(secrets.into_iter().map(|(variable, values)| (variable, values.concat())));
    Ok(())
}

/// Earlier releases wrote secrets into the unit. Returns whether any has become a variable.
pub fn hide_installed_secrets(service: &mut Service) -> bool {
    // A unit with systemd's variables or specifiers is an administrator's. Doubled signs stand for themselves.
    let is_expanded = service.unit_arguments().replace("%%", "").replace("$$", "").contains(['$', '%']);
    if is_expanded || service.layout.is_of_package() {
        return false;
    }

    let installed_flags = service.flags.clone();
    hide_secrets(&mut service.flags, &mut service.variables).unwrap_or_else(|why| say(format!("warning: {why}")));
    let has_changed = service.flags != installed_flags;
    if has_changed {
        service.unit_arguments = None;
    }
    has_changed
}

/// The variables of this run are added to those of the installed service.
fn keep(mut service: Service, options: &mut Options) -> Result<Request> {
    let given = options.service_variables();
    let asks_for_agent = given.get(URL).is_some_and(|url| !url.is_empty()) && !service.variables.contains_key(URL);
    ensure!(
        service.role == Role::Agent || !asks_for_agent,
        "{} is installed as a server, and SKIFF_URL asks for an agent; to replace it, set SKIFF_INSTALL_CHANGE_ROLE=true",
        service.name
    );
    hide_installed_secrets(&mut service);
    service.variables.extend(given);
    service.layout = Layout::chosen(options, &service.layout);

    let kept = EnvironmentFile::read(&service.files().environment)?;
    if kept.has_marker(NO_PLANS_MARKER) {
        options.default_to_on(Switch::SkipPlans);
    }
    say(format!("keeping the role ({}) and the settings of {}", service.role, service.name));
    Ok(Request { service, uses_k3s_variables: kept.has_marker(K3S_MARKER), kept: Some(kept), replaced: None })
}

/// A server and an agent with one data directory share a container runtime, and each removes the pods of the other.
fn find_replaced(init: InitSystem, options: &Options, new: &Service) -> Result<Option<Service>> {
    let mut replaced = None;
    for name in Service::installed_names(init, &new.layout) {
        let installed = match Service::read(init, &new.layout, &name) {
            // It is about to be written again.
            Err(_) if name == new.name => continue,
            installed => installed?,
        };
        if installed.role == new.role
            || (name != new.name && installed.locations()?.data_dir != new.locations()?.data_dir)
        {
            continue;
        }

        ensure!(
            options.is_on(Switch::ChangeRole),
            "{name} is installed with the role {}; to make this machine's role {}, which ends its pods, set \
             SKIFF_INSTALL_CHANGE_ROLE=true",
            installed.role,
            new.role
        );
        replaced = (name != new.name).then_some(installed);
    }
    Ok(replaced)
}

fn require_token(service: &Service, options: &Options) -> Result<()> {
    if service.role == Role::Server {
        return Ok(());
    }
    let locations = service.locations()?;
    let is_set = |name: &str| service.variables.get(name).is_some_and(|value| !value.is_empty());
    let has_flag = service.flags.iter().any(|flag| flag.starts_with("--token") || flag.starts_with("-t"));
    let has_file = locations.config_file.is_some() || Path::new(ETC_DIR).join("config.yaml").is_file();

    let may_have_token = is_set("SKIFF_TOKEN") || is_set("SKIFF_TOKEN_FILE") || has_flag || has_file;
    ensure!(
        may_have_token
            || locations.data_dir.join("agent/joined.json").is_file()
            || k3s::adopts_files(options, &locations),
        "an agent requires SKIFF_TOKEN or SKIFF_TOKEN_FILE"
    );
    Ok(())
}

fn refuse_control_characters(service: &Service) -> Result<()> {
    let mut flag = "";
    for argument in &service.flags {
        if argument.starts_with('-') {
            flag = argument.split('=').next().unwrap_or_default();
        }
        refuse_control(&format!("the value of {flag}"), argument)?;
    }
    service.variables.iter().try_for_each(|(name, value)| refuse_control(name, value))
}
