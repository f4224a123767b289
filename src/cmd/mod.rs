//! The composition root: wires up the components of a server and an agent, and hands every other subcommand to its crate.

mod agent;
mod auditing;
mod authentication;
mod authorization;
mod backend;
mod bootstrap;
mod controller_manager;
mod damage;
mod data_dir;
mod disowned;
mod dns;
mod endpoint_reconciler;
mod full_disk;
mod local_storage;
mod machine_monitor;
mod manifests;
mod metrics;
mod no_proxy;
mod node;
mod packaged;
mod reload;
mod runtime;
mod server;
mod server_addresses;
mod server_liveness;
mod signals;
mod signing;
mod time_zone;
mod watchdog;
mod witness;

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub use crate::released::commands::config;
use skiff_base::service::{self, compute};
use skiff_commands::{certificate, check, help, member, migrate, secrets_encrypt, token, ui, wait};
use skiff_config::Task;
use skiff_config::commands::{AlertCommand, FurtherCommand, NodeCommand};
use skiff_status::Process;

/// Runs the subcommand to completion.
pub fn run(args: impl IntoIterator<Item = OsString>) -> Result<ExitCode> {
    let args: Vec<OsString> = args.into_iter().collect();
    skiff_config::service::find_with(skiff_host::ServerService::command);
    if let Some(command) = skiff_config::parse_further(&args)? {
        return small_runtime()?.block_on(run_further(command)).map(|()| ExitCode::SUCCESS);
    }
    let mut task = skiff_config::parse(args.clone()).map_err(|error| help::with_kubectl_hint(error, &args))?;

    match &task {
        Task::Server(config) => skiff_host::note_older_files(&config.data_dir)?,
        Task::Agent(config) => skiff_host::note_older_files(&config.data_dir)?,
        _ => (),
    }
    if let Task::Server(server) = &task
        && !server.witness
        && skiff_config::ranges::fit_new_cluster(server)?
    {
        task = skiff_config::parse(args)?;
    }

    let done = match task {
        Task::Server(config) if config.witness => {
            Process::of_server(&config).record(|| small_runtime()?.block_on(until_lost(witness::run(*config))))
        }
        Task::Server(config) => match &config.reset {
            Some(reset) => run_node(skiff_recovery::reset(&config, reset)),
            None => Process::of_server(&config).record(|| run_node(until_lost(server::run(*config)))),
        },
        Task::Agent(config) => Process::of_agent(&config).record(|| run_node(disowned::run_agent(*config))),
        Task::Status(flags) => return small_runtime()?.block_on(skiff_status::run(flags)),
        Task::Host(command) => return Ok(skiff_host::run(command)),
        Task::Version(output) => help::print_version(output),
        Task::Completion(shell) => help::print_completion(shell),
        Task::PrintToken { data_dir } => token::print(&data_dir),
        Task::Check(flags) => small_runtime()?.block_on(check::run(flags)),
        Task::Token(command) => runtime()?.block_on(token::run(command)),
        Task::Snapshot(command) => runtime()?.block_on(skiff_recovery::run(command)),
        Task::Volume(command) => small_runtime()?.block_on(skiff_volume_commands::run(command)),
        Task::Restore(flags) => runtime()?.block_on(skiff_volume_commands::site::run(*flags)),
        Task::SecretsEncrypt(command) => runtime()?.block_on(secrets_encrypt::run(command)),
        Task::Certificate(command) => small_runtime()?.block_on(certificate::run(command)),
        Task::Migrate(flags) => small_runtime()?.block_on(migrate::run(*flags)),
        Task::Member(command) => runtime()?.block_on(member::run(command)),
        Task::Ui { kubeconfig, prints_url } => small_runtime()?.block_on(ui::open(kubeconfig.as_deref(), prints_url)),
        Task::Wait { kubeconfig, limit } => runtime()?.block_on(wait::run(&kubeconfig, limit)),
    };
    done.map(|()| ExitCode::SUCCESS)
}

async fn run_further(command: FurtherCommand) -> Result<()> {
    match command {
        FurtherCommand::Node(NodeCommand::Remove(flags)) => skiff_volume_commands::lost_node::remove(flags).await,
        FurtherCommand::Alert(AlertCommand::Test(flag)) => skiff_status::test_alerts(&flag.kubeconfig).await,
        FurtherCommand::Access(command) => skiff_commands::access::run(command).await,
    }
}

fn run_node(node: impl Future<Output = Result<()>>) -> Result<()> {
    // Shells and OpenRC start it with 1,024. Raising the limit to its maximum is always allowed.
    let files = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files });

    if compute::cores() == 1 {
        service::priority::prefer_this_process();
    }
    let runtime = runtime()?;
    let result = runtime.block_on(node);
    // A thread on a dead mount never returns, and one that copies a volume may take hours.
    runtime.shutdown_timeout(std::time::Duration::from_secs(5));
    result
}

/// Fails when the store has panicked. Only a new process recovers its state from the disk.
async fn until_lost(server: impl Future<Output = Result<()>>) -> Result<()> {
    tokio::select! {
        stopped = server => stopped,
        task = service::status::vital_task_lost() => bail!("the task {task} panicked: start skiff again, and please report this bug"),
    }
}

/// A single-threaded runtime, for commands with little work.
fn small_runtime() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start the runtime")
}

/// Few threads: tasks are short and mostly wait, and each thread costs memory.
fn runtime() -> Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.on_thread_start(compute::restore_priority).enable_all().build().context("cannot start the runtime")
}
