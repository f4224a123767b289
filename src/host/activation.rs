//! Starts an installed version, waits until it works, and returns to the previous one if it does not.
//!
//! After a rollback the binary may be of any release, so it is asked what it supports.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::backup::{DelayedSignals, Installation, Staging};
use super::environment::{EnvironmentFile, READY_FILE};
use super::layout::ServiceFiles;
use super::options::{Options, Switch};
use super::processes::wait_until;
use super::quoting::quote_for_unit;
use super::say;
use super::service::{Role, Service};
use skiff_base::address::join_host_port;
use skiff_config::DATA_DIR;
use skiff_config::host::Locations;
use skiff_cri::paths::Paths;

/// What has happened to the installation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It has another binary, and the former one is the previous version.
    Version,
    NoVersion,
}

/// What shows that the service has started.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Awaited {
    Node,
    /// The CNI plugin that makes the node Ready is installed through the API.
    Api,
}

pub fn activate(installation: &Installation, options: &Options, staging: &Staging, change: Change) -> Result<()> {
    let Installation { init, name, role, .. } = installation;
    if options.skips_start() {
        say("installed, not started");
        return Ok(());
    }
    let wait = options.wait()?;
    let awaited = installation.awaited_after(change);
    if installation.start(awaited, wait) {
        if awaited == Awaited::Api {
            say("the node is NotReady until a CNI plugin is installed");
        }
        installation.show_next_steps(options);
        return Ok(());
    }

    let secs = wait.as_secs();
    let hint = init.log_hint(name);
    if change == Change::Version && !options.is_on(Switch::SkipRollback) {
        say(format!("{name} did not become ready within {secs} s; restoring the previous binary and settings"));
        let delayed = DelayedSignals::begin()?;
        installation.restore(&installation.layout.previous())?;
        staging.reinstate_older()?;
        drop(delayed);

        let outcome = if installation.start(awaited, wait) { "is ready" } else { "is not ready either" };
        bail!("not ready within {secs} s: rolled back to {}, which {outcome}; {hint}", installation.version());
    }

    // An agent may be installed before its server or its CNI plugin.
    if *role == Role::Agent && !init.has_crashed(name) {
        say(format!("warning: the agent is not Ready after {secs} s and keeps trying; {hint}"));
        return Ok(());
    }
    bail!("timed out after {secs} s waiting for the node to become Ready; {hint}")
}

impl Installation {
    /// As the installed binary prints it.
    pub fn version(&self) -> String {
        self.output_of(&["--version"]).unwrap_or_else(|| "a skiff that does not run".into())
    }

    /// Another version has to show that it runs the node, or it is rolled back.
    fn awaited_after(&self, change: Change) -> Awaited {
        let needs_cni_plugin = self.locations().is_some_and(|found| found.has_node && found.needs_cni_plugin);
        if needs_cni_plugin && self.role == Role::Server && change == Change::NoVersion {
            Awaited::Api
        } else {
            Awaited::Node
        }
    }

    /// Restarts the service. Returns whether it became ready in time.
    fn start(&self, awaited: Awaited, wait: Duration) -> bool {
        say(format!("starting {}", self.name));
        let help = self.output_of(&[self.role.as_str(), "--help"]).unwrap_or_default();
        // The Ready condition in the API outlives a restart, so only this file shows that the new process works.
        let ready_file = self.ready_file().filter(|_| help.contains("--ready-file"));
        if let Some(file) = &ready_file {
            let _ = fs::remove_file(file);
        }
        if !help.contains("--child-memory-limit") {
            self.release_children();
        }

        if let Err(error) = self.init.restart(&self.name, Instant::now() + wait) {
            say(format!("{error:#}"));
            return false;
        }
        if awaited == Awaited::Api {
            return wait_until(Instant::now() + wait, || self.kubectl(&["get", "--raw=/readyz"]).is_some());
        }
        if self.has_node {
            say("waiting for the node to become Ready");
        }

        match ready_file {
            Some(file) => wait_until(Instant::now() + wait, || file.exists()),
            None if self.role == Role::Server && self.has_node => {
                let kubeconfig = self.kubeconfig.to_string_lossy();
                self.output_of(&["wait", "--kubeconfig", &kubeconfig, "--timeout-secs", &wait.as_secs().to_string()])
                    .is_some()
            }
            None => self.init.is_active(&self.name),
        }
    }

    fn ready_file(&self) -> Option<PathBuf> {
        let file = EnvironmentFile::read(&ServiceFiles::of(&self.name).environment).ok()?;
        file.variables().ok()?.remove(READY_FILE).map(PathBuf::from)
    }

    /// The ingress and DNS outlive the service. A version that cannot adopt them needs their ports, so this ends them with it.
    fn release_children(&self) {
        if let Some(data_dir) = self.data_dir() {
            let _ = fs::remove_dir_all(Paths::of(&data_dir).run.join("children"));
        }
    }

    fn locations(&self) -> Option<Locations> {
        Service::read(self.init, &self.layout, &self.name).ok()?.locations().ok()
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

        if !self.has_node {
            say("started without a node");
        }
        say("ready. Next:");
        say(format!("  export KUBECONFIG={}", self.kubeconfig.display()));
        say("  kubectl get nodes");
        say(format!("  skiff status{flag}"));
        say(format!("to add a machine, run there, with the token that 'skiff token{flag}' prints here:"));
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
        let kubeconfig = format!("--kubeconfig={}", self.kubeconfig.display());
        self.output_of(&[&["kubectl", &kubeconfig, "--request-timeout=5s"], args].concat())
    }

    /// What the installed binary prints, if it succeeds.
    fn output_of(&self, args: &[&str]) -> Option<String> {
        let output = Command::new(self.layout.binary()).args(args).stdin(Stdio::null()).output().ok()?;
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
