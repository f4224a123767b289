//! The state of one command: its arguments, and the kubeconfig, connection and discovery, each loaded on first use.

use std::cell::{Cell, OnceCell};
use std::ops::Deref;

use super::api::Api;
use super::args::{self, Args};
use super::discovery::{Discovery, Resource};
use super::kubeconfig::{Kubeconfig, Target};
use super::prelude::*;
use super::{error, output};

pub const DRY_RUN: &str = "--dry-run[=unchanged]  none, client (send nothing) or server (store nothing)";

#[derive(Clone, Copy, PartialEq)]
pub enum DryRun {
    None,
    Client,
    Server,
}

pub struct Context {
    pub command: &'static Command,
    pub dry_run: DryRun,
    args: Args,
    target: OnceCell<Target>,
    api: OnceCell<Api>,
    discovery: OnceCell<Discovery>,
    has_failed: Cell<bool>,
}

impl Deref for Context {
    type Target = Args;

    fn deref(&self) -> &Args {
        &self.args
    }
}

impl Context {
    pub fn new(command: &'static Command, args: Args) -> Result<Self> {
        let dry_run = match args.value("dry-run").unwrap_or("none") {
            "none" | "false" => DryRun::None,
            "client" | "true" | "unchanged" => DryRun::Client,
            "server" => DryRun::Server,
            other => bail!(r#"Invalid dry-run value ({other}). Must be "none", "server", or "client"."#),
        };
        ensure!(
            !args.on("local") || dry_run != DryRun::Server,
            "cannot specify --local and --dry-run=server - did you mean --dry-run=client?"
        );
        let (target, api, discovery, has_failed) = Default::default();
        Ok(Self { command, dry_run, args, target, api, discovery, has_failed })
    }

    /// The same command as a server-side dry run.
    pub(crate) fn as_dry_run(&self) -> Result<Self> {
        Ok(Self { dry_run: DryRun::Server, ..Self::new(self.command, self.args.clone())? })
    }

    pub fn target(&self) -> Result<&Target> {
        // A command's own flag hides a global one, such as --user of `create rolebinding`.
        once(&self.target, || Kubeconfig::load(self)?.target(&self.without(&args::flags(self.command.flags))))
    }

    pub fn api(&self) -> Result<&Api> {
        once(&self.api, || {
            let api = Api::new(self.target()?, self)?;
            if self.on("match-server-version") {
                let version = api.json(&Request::get("/version"))?.show("gitVersion");
                ensure!(
                    version == skiff_base::version::VERSION,
                    "server version ({version}) differs from client version ({})",
                    skiff_base::version::VERSION
                );
            }
            Ok(api)
        })
    }

    pub fn discovery(&self) -> Result<&Discovery> {
        once(&self.discovery, || Discovery::load(self.api()?))
    }

    pub fn resource(&self, name: &str) -> Result<Resource> {
        self.discovery()?.named(name)
    }

    pub fn namespace(&self) -> Result<&str> {
        Ok(&self.target()?.namespace)
    }

    /// The namespace to list in; empty with `--all-namespaces`.
    pub(crate) fn list_namespace(&self) -> Result<&str> {
        if self.on("all-namespaces") { Ok("") } else { self.namespace() }
    }

    pub fn send(&self, request: Request) -> Result<Tree> {
        self.api()?.json(&request)
    }

    /// Whether changes are only computed, and not sent.
    pub(crate) fn is_client_only(&self) -> bool {
        self.dry_run == DryRun::Client || self.on("local")
    }

    pub(crate) fn dry_run_suffix(&self) -> &'static str {
        match self.dry_run {
            DryRun::None => "",
            DryRun::Client => " (dry run)",
            DryRun::Server => " (server dry run)",
        }
    }

    /// Prints an error and continues. The command then ends with exit code 1.
    pub fn report<T>(&self, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.fail(&error)).ok()
    }

    pub(crate) fn fail(&self, error: &anyhow::Error) {
        eprintln!("{}", output::escape(&error::message(error)));
        self.has_failed.set(true);
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    pub fn finish(&self) -> Result<()> {
        ensure!(!self.has_failed(), Exit(1));
        let warnings = self.api.get().map_or(0, Api::warning_count);
        ensure!(
            warnings == 0 || !self.on("warnings-as-errors"),
            "{warnings} warning{} received",
            if warnings == 1 { "" } else { "s" }
        );
        Ok(())
    }

    pub(crate) fn print_nothing_found(&self, is_namespaced: bool) -> Result<()> {
        match self.list_namespace()? {
            _ if self.has_failed() || self.on("ignore-not-found") => (),
            namespace if is_namespaced && !namespace.is_empty() => {
                eprintln!("No resources found in {namespace} namespace.")
            }
            _ => eprintln!("No resources found"),
        }
        Ok(())
    }
}

fn once<T>(cell: &OnceCell<T>, load: impl FnOnce() -> Result<T>) -> Result<&T> {
    match cell.get() {
        Some(value) => Ok(value),
        None => load().map(|value| cell.get_or_init(|| value)),
    }
}
