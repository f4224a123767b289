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
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use skiff_base::service::{self, compute};
use skiff_commands::{access, certificate, check, help, kubeconfig, member, migrate, secrets_encrypt, token, ui, wait};
use skiff_config::commands::{AlertCommand, Command, NodeCommand};
use skiff_config::flags::{AgentFlags, ServerFlags};
use skiff_status::Process;

/// Runs the subcommand to completion.
pub fn run(args: impl IntoIterator<Item = OsString>) -> Result<ExitCode> {
    let args: Vec<OsString> = args.into_iter().collect();
    skiff_config::service::find_with(skiff_host::ServerService::command);
    let command = skiff_config::parse(args.clone()).map_err(|error| help::with_kubectl_hint(error, &args))?;

    let done = match command {
        Command::Server(flags) => run_server(*flags, args),
        Command::Agent(flags) => run_agent(*flags),
        Command::Status(flags) => return small_runtime()?.block_on(skiff_status::run(flags)),
        Command::Config(flags) => small_runtime()?.block_on(skiff_site_settings::command::run(flags)),
        Command::Host(command) => return Ok(skiff_host::run(command)),
        Command::Version(flags) => help::print_version(flags.output),
        Command::Completion { shell } => help::print_completion(shell),
        Command::Check(flags) => small_runtime()?.block_on(check::run(flags)),
        Command::Token(flags) => match flags.command {
            Some(command) => runtime()?.block_on(token::run(command)),
            None => token::print(&flags.dir.data_dir),
        },
        Command::Snapshot(command) => runtime()?.block_on(skiff_recovery::run(command)),
        Command::Volume(command) => small_runtime()?.block_on(skiff_volume_commands::run(command)),
        Command::Image(command) => small_runtime()?.block_on(skiff_image_commands::run(command)),
        Command::Restore(flags) => runtime()?.block_on(skiff_volume_commands::site::run(*flags)),
        Command::SecretsEncrypt(command) => runtime()?.block_on(secrets_encrypt::run(command)),
        Command::Certificate(command) => small_runtime()?.block_on(certificate::run(command)),
        Command::Migrate(flags) => small_runtime()?.block_on(migrate::run(*flags)),
        Command::Member(command) => runtime()?.block_on(member::run(command)),
        Command::Ui(flags) => small_runtime()?.block_on(ui::open(flags.kubeconfig.as_deref(), flags.print_url)),
        Command::Wait(flags) => {
            runtime()?.block_on(wait::run(&flags.kubeconfig, Duration::from_secs(flags.timeout_secs)))
        }
        Command::Node(NodeCommand::Remove(flags)) => {
            small_runtime()?.block_on(skiff_volume_commands::lost_node::remove(flags))
        }
        Command::Alert(AlertCommand::Test(flag)) => {
            small_runtime()?.block_on(skiff_status::test_alerts(&flag.kubeconfig))
        }
        Command::Kubeconfig(flags) => small_runtime()?.block_on(kubeconfig::run(flags)),
        Command::Access(command) => small_runtime()?.block_on(access::run(command)),
    };
    done.map(|()| ExitCode::SUCCESS)
}

fn run_server(flags: ServerFlags, args: Vec<OsString>) -> Result<()> {
    let mut config = flags.read()?;
    data_dir::open(&config.data_dir)?;
    if config.witness {
        return Process::of_server(&config).record(|| small_runtime()?.block_on(until_lost(witness::run(config))));
    }

    // The ranges that it has chosen are now in a file of settings.
    if skiff_config::ranges::fit_new_cluster(&config)?
        && let Command::Server(flags) = skiff_config::parse(args)?
    {
        config = flags.read()?;
    }
    match &config.reset {
        Some(reset) => run_node(skiff_recovery::reset(&config, reset)),
        None => Process::of_server(&config).record(|| run_node(until_lost(server::run(config)))),
    }
}

fn run_agent(flags: AgentFlags) -> Result<()> {
    let config = flags.read()?;
    data_dir::open(&config.data_dir)?;
    Process::of_agent(&config).record(|| run_node(disowned::run_agent(config)))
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
    runtime.shutdown_timeout(Duration::from_secs(5));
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
