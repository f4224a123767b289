//! Changes of credentials that are not complete.

use super::report::Problem;
use skiff_cluster::certificate::agents;
use skiff_cluster::cluster::ClusterServer;
use skiff_security::rotation;

const ROTATION: &str = "RotationUnfinished";

pub fn problems(server: &ClusterServer) -> Vec<Problem> {
    let mut found = Vec::from_iter(of_rotation(server));
    if server.tokens.agent.is_flag_retired() {
        let message = "this server ignores its `--agent-token`, which the cluster has retired";
        let remedy = "Remove the flag, or set it to the token in the file server/agent-token or to a new one.";
        found.push(Problem::warning("AgentTokenRetired", message, remedy));
    }
    found
}

fn of_rotation(server: &ClusterServer) -> Option<Problem> {
    match rotation::staged(server.pki.folder()) {
        Ok(None) => (),
        Ok(Some(_)) => {
            let message = "the next step of a rotation of the CAs waits for a restart of this server";
            return Some(Problem::warning(ROTATION, message, "Restart the servers one at a time, then the agents."));
        }
        Err(error) => {
            let message = format!("the next step of a rotation of the CAs cannot be read: {error}");
            return Some(Problem::warning(ROTATION, message, "Copy that file from another server before a restart."));
        }
    }
    if !rotation::is_unfinished(&server.pki) {
        let names = agents::trusting_former(&server.api.state())?;
        let message = format!("the kubelets of these agents still trust the old CAs: {names}");
        let remedy = "Restart these agents after all servers, or run `kubectl delete node` for those that are gone.";
        return Some(Problem::warning(ROTATION, message, remedy));
    }

    let remedy = match agents::lagging(&server.api.state(), &server.pki) {
        Some(names) => format!("Restart the agents {names}. Then run `skiff certificate rotate-ca --finish`."),
        None => "Distribute the new kubeconfig. Then run `skiff certificate rotate-ca --finish`.".to_owned(),
    };
    Some(Problem::warning(ROTATION, "the old CAs and the old key of service accounts are still trusted", remedy))
}
