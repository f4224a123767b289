//! Tries `--server` and the token, without joining, and finds a server that has lost its cluster.

use super::Finding;
use skiff_client::remote::Endpoint;
use skiff_cluster::founding;
use skiff_cluster::join::agent::{self, JoinError, probe};
use skiff_config::{AgentConfig, ServerConfig};

/// `may_wait` makes an unreachable server a warning.
pub async fn of_agent(config: &AgentConfig, may_wait: bool) -> Finding {
    // Such a node runs without its servers, and may be upgraded meanwhile.
    let has_joined = agent::certificates(&config.data_dir).is_ok_and(|all| !all.is_empty());
    finding(probe::try_agent(&config.into()).await, may_wait || has_joined)
}

/// Finds nothing for a server that needs no token: the first one, one that has joined, or one with its state in etcd.
pub async fn of_server(config: &ServerConfig, may_wait: bool) -> Option<Finding> {
    if let Err(error) = founding::refuse_lost_store(&config.into()) {
        return Some(Finding::Error(format!("{error:#}")));
    }

    let is_member = ["server/joined.json", "server/db"].iter().any(|file| config.data_dir.join(file).exists());
    let server = config.server.as_ref().filter(|_| !is_member && config.datastore.is_none())?;
    Some(match &config.token {
        Some(token) => finding(probe::try_server(server, &token.0).await, may_wait),
        None => Finding::Error("give --token or --token-file: `skiff token` prints it on a server".into()),
    })
}

fn finding(tried: Result<Endpoint, JoinError>, may_wait: bool) -> Finding {
    match tried {
        Ok(server) => Finding::Ok(format!("the server at {} accepts this machine", server.authority())),
        Err(JoinError::Final(error)) => Finding::Error(format!("{error:#}")),
        Err(JoinError::Unreachable(status)) => {
            let text =
                format!("cannot reach a server: {status}; check --server, the firewall, and that the server runs");
            if may_wait { Finding::Warning(text) } else { Finding::Error(text) }
        }
    }
}
