//! Changes of credentials that are not complete.

use serde::{Deserialize, Serialize};

use super::report::Problem;
use skiff_cluster::certificate::agents;
use skiff_cluster::cluster::ClusterServer;
use skiff_security::pki::Pki;
use skiff_security::rotation;

const ROTATION: &str = "RotationUnfinished";
pub const ROTATION_MISSED: &str = "RotationMissed";

/// Where a running server or witness is in a rotation of the CAs.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Authorities {
    /// This is the [`rotation::fingerprint`] of the CAs with which it signs.
    fingerprint: String,
    trusts_former: bool,
    /// Its next start takes the next step.
    has_staged: bool,
}

impl Authorities {
    pub fn of(pki: &Pki) -> Self {
        Self {
            fingerprint: rotation::fingerprint(pki),
            trusts_former: rotation::is_unfinished(pki),
            // A file that cannot be read is a problem of its own.
            has_staged: !matches!(rotation::staged(pki.folder()), Ok(None)),
        }
    }
}

pub fn problems(server: &ClusterServer) -> Vec<Problem> {
    let mut found = Vec::from_iter(of_rotation(server));
    if server.tokens.agent.is_flag_retired() {
        let message = "this server ignores its `--agent-token`, which the cluster has retired";
        let remedy = "Remove the flag, or set it to the token in the file server/agent-token or to a new one.";
        found.push(Problem::warning("AgentTokenRetired", message, remedy));
    }
    found
}

/// The step that waits for a restart of this `role`, which is a server or a witness.
pub fn of_staged(pki: &Pki, role: &str) -> Option<Problem> {
    match rotation::staged(pki.folder()) {
        Ok(None) => None,
        Ok(Some(_)) => {
            let message = format!("the next step of a rotation of the CAs waits for a restart of this {role}");
            let remedy = "Restart the servers and witnesses one at a time, then the agents.";
            Some(Problem::warning(ROTATION, message, remedy))
        }
        Err(error) => {
            let message = format!("the next step of a rotation of the CAs cannot be read: {error}");
            Some(Problem::warning(ROTATION, message, "Copy that file from another server before a restart."))
        }
    }
}

/// A member whose restart would not bring it level with this server, as after an interrupted command or on an older
/// image of its disk. A member that only waits for its restart says so itself.
pub fn of_member(name: &str, theirs: &Authorities, own: &Authorities) -> Option<Problem> {
    if theirs.has_staged || own.has_staged {
        return None;
    }
    let (lack, remedy) = match (theirs.fingerprint == own.fingerprint, theirs.trusts_former, own.trusts_former) {
        (false, false, true) => (
            "lacks the new CAs",
            format!("Run `skiff certificate rotate-ca` on this server again, then restart {name}."),
        ),
        (true, true, false) => (
            "still trusts the old CAs",
            format!(
                "Stop {name}, run `skiff member remove {name}`, move the folder `server` out of its data directory, and \
                 let it join again with the output of `skiff token`."
            ),
        ),
        // Both are level, or this server is the one that lags, which the other servers report.
        _ => return None,
    };
    let message = format!("{name} has missed a step of a rotation of the CAs, and {lack}");
    Some(Problem::warning(ROTATION_MISSED, message, remedy).about("server", name))
}

fn of_rotation(server: &ClusterServer) -> Option<Problem> {
    if let Some(problem) = of_staged(&server.pki, "server") {
        return Some(problem);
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
