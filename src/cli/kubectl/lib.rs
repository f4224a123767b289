//! Command line clients: `skiff kubectl`, `skiff logs`, `skiff crictl` and `skiff ctr`.
//!
//! A command is a synchronous function with a table of flags. A flag that is not in the table is an error.
//! Output and error messages are those of the original tools, because scripts match on them.

#[macro_use]
mod output;

mod api;
mod args;
mod command;
mod context;
mod crictl;
mod ctr;
mod discovery;
mod editor;
mod error;
mod fields;
mod glob;
mod key_values;
mod kubeconfig;
mod kuberc;
mod kustomize;
mod local;
mod log_search;
mod manifests;
mod plugins;
mod pods;
mod print;
mod scratch;
mod select;
mod stream;
mod three_way;
mod verbs;
mod watch;
mod write;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

pub use local::LocalNode;

/// What nearly every command uses.
mod prelude {
    pub use anyhow::{Context as _, Result, anyhow, bail, ensure};

    pub use super::api::Request;
    pub use super::command::Command;
    pub use super::context::{Context, DRY_RUN, DryRun};
    pub use super::error::{Exit, Verbatim, status_code};
    pub use super::fields::{Fields, or};
    pub use super::manifests::FILES;
    pub use super::print::{OUTPUT, Printer};
    pub use super::select::{ALL, ALL_NAMESPACES, FIELD_SELECTOR, Item, LOCAL, SELECTOR};
    pub(crate) use super::{pods, select, watch, write};
    pub use skiff_object::tree::{Tree, TreePath, json};
}

/// Whether `args`, without the program's name, are a command of kubectl.
pub fn is_kubectl_command(args: &[String]) -> bool {
    verbs::KUBECTL.find(args).is_some()
}

/// Runs a client if the program's name or its first argument names one.
pub fn run_if_named(args: &[OsString], find_node: fn() -> LocalNode) -> Option<ExitCode> {
    local::set_finder(find_node);
    let run = |name: &str, args: &[OsString]| match name {
        "kubectl" => Some(verbs::KUBECTL.run(args)),
        "crictl" => Some(crictl::CRICTL.run(args)),
        "ctr" => Some(ctr::run(args)),
        _ => None,
    };
    let program = Path::new(args.first()?).file_name()?.to_string_lossy();
    let subcommand = || match args.get(1)?.to_str()? {
        "logs" => Some(log_search::PROGRAM.run(&args[1..])),
        name => run(name, &args[2..]),
    };
    run(&program, &args[1..]).or_else(subcommand).map(ExitCode::from)
}
