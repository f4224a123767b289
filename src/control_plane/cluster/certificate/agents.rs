//! Which agents have received the new CAs of a rotation.
//!
//! The server that answers an agent's request to join notes its CAs on the node's password. So agents of any version
//! count, also while they are off. Nodes without a password are not agents.

use crate::join::name_claim::NodeState;
use crate::join::server::node_state;
use skiff_client::Client;
use skiff_object::kind::{NODE, SECRET};
use skiff_object::tree::json;
use skiff_object::{Key, PatchKind, Reason};
use skiff_security::node_password::{self, NAMESPACE};
use skiff_security::pki::Pki;
use skiff_security::rotation;
use skiff_store::{KeyRange, State};

/// Annotation of a node's password: the [`rotation::fingerprint`] of the CAs that its agent has received last.
const RECEIVED: &str = "skiff.io/received-authorities";
/// A message names only so many agents.
const NAMES_MAX: usize = 10;

/// Records that the agent of `node` receives the CAs of `pki`. Before the first rotation, that needs no write.
pub(crate) async fn note(client: &Client, state: &State, pki: &Pki, node: &str) {
    let key = password_key(node);
    let fingerprint = rotation::fingerprint(pki);
    let is_due = match state.get(&key).and_then(|password| password.meta().annotation(RECEIVED)) {
        // A server that has not restarted gives the agent the old CAs again.
        Some(noted) => noted != fingerprint,
        None => rotation::is_unfinished(pki),
    };
    if !is_due {
        return;
    }

    let patch = json!({"metadata": {"annotations": {RECEIVED: fingerprint}}});
    // The node must be able to join a store that is full. `--finish` then asks for another restart.
    if let Err(status) = client.patch(&SECRET, &key, "", PatchKind::Merge, &patch).await
        && !status.is(Reason::NotFound)
    {
        tracing::warn!(node, %status, "cannot record which CAs the node has received");
    }
}

/// The names of the agents that lack the CAs of `pki`, as a text for the operator. `None` if all have them.
pub fn lagging(state: &State, pki: &Pki) -> Option<String> {
    let fingerprint = rotation::fingerprint(pki);
    let lags = |node: &&str| {
        let password = state.get(&password_key(node));
        password.is_some_and(|password| password.meta().annotation(RECEIVED) != Some(fingerprint.as_str()))
    };
    let nodes = KeyRange::resource(&NODE.resource());
    // An agent that has become a server leaves its password behind.
    let workers = state.range(&nodes).filter(|node| node_state(Some(node)) == NodeState::Worker);
    let names: Vec<&str> = workers.map(|node| node.key().name()).filter(lags).collect();

    match names.len() {
        0 => None,
        1..=NAMES_MAX => Some(names.join(", ")),
        count => Some(format!("{} and {} more", names[..NAMES_MAX].join(", "), count - NAMES_MAX)),
    }
}

fn password_key(node: &str) -> Key {
    SECRET.key(NAMESPACE, &node_password::secret_name(node))
}
