//! Starts an installed version, waits until it works, and returns to the previous one if it does not.
//!
//! It never starts a binary that is older than the previous release: see [`downgrade`].

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use nix::unistd::Pid;

use super::attempt::{Attempt, Change};
use super::backup::Installation;
use super::environment::{EnvironmentFile, READY_FILE};
use super::identity::{Identity, LastProcess};
use super::init::{InitSystem, detached};
use super::layout::ServiceFiles;
use super::options::{Options, Switch};
use super::processes::{self, wait_until};
use super::quoting::quote_for_unit;
use super::service::{Role, Service};
use super::{downgrade, overrides, say};
use skiff_base::address::join_host_port;
use skiff_config::DATA_DIR;
use skiff_config::host::Locations;

/// What shows that the service has started.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Awaited {
    Node,
    /// The CNI plugin that makes the node Ready is installed through the API.
    Api,
}

/// Why a start does not count.
enum Failure {
    NotReady,
    /// How it differs from the cluster or node that was expected.
    NotTheSame(String),
}

pub fn activate(attempt: &Attempt, options: &Options) -> Result<()> {
    let Attempt { installation, change, expected, .. } = attempt;
    let Installation { init, name, role, .. } = installation;
    if *init == InitSystem::None && !init.has_units() {
        let runner = ServiceFiles::of(name).runner;
        say(format!("warning: found no init system, so nothing will start skiff at a boot; add {}", runner.display()));
    }
    if options.skips_start() {
        attempt.conclude()?;
        say("installed, not started");
        return Ok(());
    }

    let wait = options.wait()?;
    let awaited = installation.awaited_after(*change);
    let Err(failure) = installation.start_as(expected, awaited, wait) else {
        attempt.conclude()?;
        if awaited == Awaited::Api {
            say("the node is NotReady until a CNI plugin is installed");
        }
        installation.show_next_steps(options);
        return Ok(());
    };

    let secs = wait.as_secs();
    let hint = init.log_hint(name);
    let cause = match &failure {
        Failure::NotReady => format!("not ready within {secs} s"),
        Failure::NotTheSame(how) => format!("{how} ({}=true accepts that)", Switch::ChangeCluster.variable()),
    };
    if *change != Change::NoReturn && !options.is_on(Switch::SkipRollback) {
        // The new version may have changed the data already. It may also only be waiting for the other machines.
        if let Err(refusal) = downgrade::check_binary(&installation.layout.previous().join("skiff")) {
            attempt.conclude()?;
            bail!("{cause}, and the new version stays: {refusal}, or upgrade the other machines too; {hint}");
        }

        say(format!("{name}: {cause}; restoring the previous binary and settings"));
        attempt.undo()?;

        let outcome = match installation.start_as(expected, awaited, wait) {
            Ok(()) => "is ready".to_owned(),
            Err(Failure::NotReady) => "is not ready either".to_owned(),
            Err(Failure::NotTheSame(how)) => format!("is not as before either: {how}"),
        };
        bail!("{cause}: rolled back to {}, which {outcome}; {hint}", installation.version());
    }

    attempt.conclude()?;
    match failure {
        Failure::NotTheSame(_) => bail!("{name}: {cause}; {hint}"),
        // An agent may be installed before its server or its CNI plugin.
        Failure::NotReady if *role == Role::Agent && !init.has_crashed(name) => {
            say(format!("warning: the agent is not Ready after {secs} s and keeps trying; {hint}"));
            Ok(())
        }
        Failure::NotReady => bail!("timed out after {secs} s waiting for the node to become Ready; {hint}"),
    }
}

impl Installation {
    /// As the installed binary prints it.
    pub fn version(&self) -> String {
        self.output_of(&["--version"]).unwrap_or_else(|| "a skiff that does not run".into())
    }

    /// What runs, or would run with the installed settings.
    pub fn identity(&self) -> Identity {
        let Some(data_dir) = self.data_dir_in_use().or_else(|| self.data_dir()) else { return Identity::default() };
        let mut identity = Identity::in_dir(&data_dir, self.role);
        if self.role == Role::Server && identity.is_known() {
            let kubeconfig = LastProcess::in_dir(&data_dir).kubeconfig.unwrap_or_else(|| self.kubeconfig());
            let uid = self.kubectl_with(&kubeconfig, &["get", "namespace/kube-system", "-ojsonpath={.metadata.uid}"]);
            identity.cluster = uid.filter(|uid| !uid.is_empty());
        }
        identity
    }

    /// With drop-ins and the edits of scripts. Fails if those are not understood.
    pub(crate) fn effective_locations(&self) -> Result<Locations> {
        overrides::apply(self.init, Service::read(self.init, &self.layout, &self.name)?)?.locations()
    }

    /// That of the running process. The settings may have changed since its start, or be hidden in a script.
    fn data_dir_in_use(&self) -> Option<PathBuf> {
        let ready_file = self.ready_file().unwrap_or_else(|| ServiceFiles::of(&self.name).ready);
        let service = Service::read(self.init, &self.layout, &self.name).ok();
        let is_of_service = |pid: Pid| match (processes::variable(pid, READY_FILE), &service) {
            (Some(file), _) => Path::new(&file) == ready_file,
            // A unit that was copied has no environment file.
            (None, Some(service)) => service.is_started_by(&processes::arguments(pid)),
            (None, None) => false,
        };
        processes::all().into_iter().filter(|pid| is_of_service(*pid)).find_map(processes::data_dir_of)
    }

    /// Restarts the service, and waits until it works as `expected`.
    fn start_as(&self, expected: &Identity, awaited: Awaited, wait: Duration) -> Result<(), Failure> {
        if !self.start(awaited, wait) {
            return Err(Failure::NotReady);
        }

        if !expected.is_known() {
            return Ok(());
        }

        // Without a ready file, the process may still be starting.
        let mut found = Identity::default();
        wait_until(Instant::now() + wait, || {
            found = self.identity();
            found.is_known() && (expected.cluster.is_none() || found.cluster.is_some() || !expected.is_kept_in(&found))
        });
        expected.difference(&found).map_or(Ok(()), |how| Err(Failure::NotTheSame(how)))
    }

    /// Another version has to show that it runs the node, or it is rolled back.
    fn awaited_after(&self, change: Change) -> Awaited {
        let needs_cni_plugin = self.locations().is_some_and(|found| found.has_node && found.needs_cni_plugin);
        if needs_cni_plugin && self.role == Role::Server && change != Change::Version {
            Awaited::Api
        } else {
            Awaited::Node
        }
    }

    /// Restarts the service. Returns whether it became ready in time.
    fn start(&self, awaited: Awaited, wait: Duration) -> bool {
        say(format!("starting {}", self.name));
        // The Ready condition in the API outlives a restart, so only this file shows that the new process works.
        let ready_file = self.ready_file();
        if let Some(file) = &ready_file {
            let _ = fs::remove_file(file);
        }

        // The restored files of an older installer have no unit if systemd was not running then.
        let mut init = self.init;
        if init == InitSystem::Systemd && init.find_unit(&self.layout, &self.name).is_none() {
            init.stop(&self.name);
            init = InitSystem::None;
        }
        if let Err(error) = init.restart(&self.name, Instant::now() + wait) {
            say(format!("{error:#}"));
            return false;
        }
        if awaited == Awaited::Api {
            return wait_until(Instant::now() + wait, || self.kubectl(&["get", "--raw=/readyz"]).is_some());
        }
        let has_node = self.has_node();
        if has_node {
            say("waiting for the node to become Ready");
        }

        match ready_file {
            Some(file) => wait_until(Instant::now() + wait, || file.exists()),
            None if self.role == Role::Server && has_node => {
                let kubeconfig = self.kubeconfig().display().to_string();
                self.output_of(&["wait", "--kubeconfig", &kubeconfig, "--timeout-secs", &wait.as_secs().to_string()])
                    .is_some()
            }
            None => init.is_active(&self.name),
        }
    }

    fn ready_file(&self) -> Option<PathBuf> {
        let file = EnvironmentFile::read(&ServiceFiles::of(&self.name).environment).ok()?;
        file.variables().ok()?.remove(READY_FILE).map(PathBuf::from)
    }

    fn locations(&self) -> Option<Locations> {
        let of_own_files = || Service::read(self.init, &self.layout, &self.name).ok()?.locations().ok();
        self.effective_locations().ok().or_else(of_own_files)
    }

    fn has_node(&self) -> bool {
        self.locations().map_or(self.has_node, |found| found.has_node)
    }

    fn kubeconfig(&self) -> PathBuf {
        self.locations().map_or_else(|| self.kubeconfig.clone(), |found| found.kubeconfig)
    }

    fn data_dir(&self) -> Option<PathBuf> {
        self.locations().map(|found| found.data_dir)
    }

    fn show_next_steps(&self, options: &Options) {
        if self.role == Role::Agent {
            say("agent started; check it with 'kubectl get nodes' on a server");
        } else {
            self.show_server_steps(options);
        }
        for (purpose, script) in
            [("upgrade", self.layout.script("install")), ("uninstall", self.layout.script("uninstall"))]
        {
            if script.is_file() {
                say(format!("to {purpose}: {}", script.display()));
            }
        }
    }

    fn show_server_steps(&self, options: &Options) {
        let server = self.server_url().unwrap_or_else(|| "https://SERVER:6443".into());
        let data_dir = self.data_dir().filter(|dir| dir != Path::new(DATA_DIR));
        let flag =
            data_dir.map(|dir| format!(" --data-dir {}", quote_for_unit(&dir.to_string_lossy()))).unwrap_or_default();

        if !self.has_node() {
            say("started without a node");
        }
        say("ready. Next:");
        say(format!("  export KUBECONFIG={}", self.kubeconfig().display()));
        say("  kubectl get nodes");
        say(format!("  skiff status{flag}"));
        say("to add a machine, run there, with the token that 'skiff token create' prints here:");
        say(format!("  {}", join_command(options, &server)));
        say(format!("the dashboard is {server}/ui/; 'skiff ui' signs you in"));
    }

    /// Where other machines reach this server.
    fn server_url(&self) -> Option<String> {
        let format = "-ojsonpath={.endpoints[0].addresses[0]} {.ports[0].port}";
        let endpoint = self.kubectl(&["-ndefault", "get", "endpointslice/kubernetes", format])?;
        let (address, port) = endpoint.split_once(' ')?;
        Some(format!("https://{}", join_host_port(address, port.parse::<u16>().ok()?)))
    }

    fn kubectl(&self, args: &[&str]) -> Option<String> {
        self.kubectl_with(&self.kubeconfig(), args)
    }

    fn kubectl_with(&self, kubeconfig: &Path, args: &[&str]) -> Option<String> {
        let kubeconfig = format!("--kubeconfig={}", kubeconfig.display());
        self.output_of(&[&["kubectl", &kubeconfig, "--request-timeout=5s"], args].concat())
    }

    /// What the installed binary prints, if it succeeds.
    fn output_of(&self, args: &[&str]) -> Option<String> {
        let output = detached(self.layout.binary()).args(args).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }
}

/// It has no token, since this output ends up in logs.
fn join_command(options: &Options, server: &str) -> String {
    let variables = format!("SKIFF_URL={server} SKIFF_TOKEN=TOKEN");
    // A mirror's address may contain a password.
    match options.releases_url().map(|url| if url.contains('@') { "URL" } else { url }) {
        None if options.text("SCRIPT").is_some() => format!("{variables} ./install.sh"),
        None => format!("{variables} ./skiff install"),
        Some(url) if Some(url) == options.text("RELEASE_URL") => {
            format!("curl -sfL {url}/install.sh | {variables} sh -")
        }
        Some(url) => {
            format!("curl -sfL {}/install.sh | SKIFF_INSTALL_URL={url} {variables} sh -", url.trim_end_matches('/'))
        }
    }
}
