//! Ends what still runs on an agent that its cluster has disowned. The cluster may have replaced its pods.

use std::fs::File;
use std::path::PathBuf;

use anyhow::{Context, Result};
use rustix::process::{FlockType, fcntl_getlk};

use super::signals::Signals;
use super::{agent, node};
use skiff_base::service::Scope;
use skiff_cluster::join::agent::Disowned;
use skiff_config::AgentConfig;
use skiff_config::host::PROCESS_LOCK;
use skiff_cri::paths::Paths;
use skiff_kubelet::shutdown::leftovers;

/// Runs the agent. If the cluster disowns it, stops its containers before it returns that error.
pub async fn run_agent(config: AgentConfig) -> Result<()> {
    let data_dir = config.data_dir.clone();
    let socket = config.node.runtime_endpoint.as_deref().map(node::socket_path);

    let result = agent::run(config).await;
    if result.as_ref().is_err_and(|error| error.is::<Disowned>())
        && let Err(error) = stop_node(data_dir, socket).await
    {
        tracing::error!("cannot stop the containers of this node; run `skiff killall`: {error:#}");
    }
    result
}

async fn stop_node(data_dir: PathBuf, socket: Option<PathBuf>) -> Result<()> {
    // A second process with the data directory of a running agent is refused too. The containers are that agent's.
    let lock = File::open(data_dir.join(PROCESS_LOCK)).context("cannot tell whether another agent runs them")?;
    if fcntl_getlk(&lock, &FlockType::WriteLock.into())?.is_some() {
        return Ok(());
    }

    // A later start without a server must not run the pods that this node had.
    if let Err(error) = agent::offline_copy::remove(&data_dir) {
        tracing::error!("cannot remove the offline copy; delete it: {error:#}");
    }

    let paths = Paths::of(&data_dir);
    // A service manager starts the agent again and again, and the first of these runs has removed the directory.
    if socket.is_none() && !paths.run.join("containerd").exists() {
        return Ok(());
    }
    tracing::warn!("the cluster may have replaced the pods of this node: stopping their containers");

    let mut signals = Signals::listen()?;
    let socket = socket.unwrap_or_else(|| paths.containerd_socket());
    let stopped = tokio::select! {
        stopped = leftovers::stop(&paths, socket) => stopped,
        () = signals.next() => anyhow::bail!("a signal has interrupted the wait for them"),
    };
    if let Err(error) = stopped {
        tracing::warn!(%error, "the container runtime has not stopped all pods");
    }

    // This also ends the containers of a containerd that has died or hides them, the ingress, and the floating addresses.
    Scope::blocking(move || skiff_host::kill_node(data_dir)).await
}
