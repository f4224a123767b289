//! Which agents have received the new CAs of a rotation, and which still trust the old ones.
//!
//! The server that answers an agent's request to join notes its CAs on the node's password. So agents of any version
//! count, also while they are off. Nodes without a password are not agents.

use crate::join::name_claim::NodeState;
use crate::join::server::node_state;
use skiff_base::names::shortened;
use skiff_client::Client;
use skiff_object::kind::{NODE, SECRET};
use skiff_object::tree::json;
use skiff_object::{Key, ObjectRef, PatchKind, Reason};
use skiff_security::node_password::{self, NAMESPACE};
use skiff_security::pki::Pki;
use skiff_security::rotation;
use skiff_store::{KeyRange, State};

/// This annotation of a node's password has the [`rotation::fingerprint`] of the CAs that its agent has received last.
const RECEIVED: &str = "skiff.io/received-authorities";
/// A node's password has this annotation until its agent has started without the old CAs.
const TRUSTS_FORMER: &str = "skiff.io/trusts-former-authorities";
/// A message names only so many agents.
const NAMES_MAX: usize = 10;

/// Records that the agent of `node` receives the CAs of `pki`. Before the first rotation, that needs no write.
pub(crate) async fn note(client: &Client, state: &State, pki: &Pki, node: &str, is_starting: bool) {
    let key = password_key(node);
    let fingerprint = rotation::fingerprint(pki);
    let noted = |annotation: &str| state.get(&key).and_then(|password| password.meta().annotation(annotation));

    // A kubelet reads its CAs only when it starts, so a renewal does not end its trust.
    let trusted_former = noted(TRUSTS_FORMER).is_some();
    let trusts_former = rotation::is_unfinished(pki) || (trusted_former && !is_starting);
    // A server that has not restarted gives the agent the old CAs again.
    let is_due = trusts_former != trusted_former || noted(RECEIVED).is_some_and(|received| received != fingerprint);
    if !is_due {
        return;
    }

    let patch =
        json!({"metadata": {"annotations": {RECEIVED: fingerprint, TRUSTS_FORMER: trusts_former.then_some("true")}}});
    // The node must be able to join a store that is full. `--finish` then asks for another restart.
    if let Err(status) = client.patch(&SECRET, &key, "", PatchKind::Merge, &patch).await
        && !status.is(Reason::NotFound)
    {
        tracing::warn!(node, %status, "cannot record which CAs the node has received");
    }
}

/// Names the agents that lack the CAs of `pki`, in a text for the operator. Returns `None` if all have them.
pub fn lagging(state: &State, pki: &Pki) -> Option<String> {
    let fingerprint = rotation::fingerprint(pki);
    agents_with(state, |password| password.meta().annotation(RECEIVED) != Some(fingerprint.as_str()))
}

/// Names the agents whose kubelets still accept certificates of the old CAs. Returns `None` if there are none.
pub fn trusting_former(state: &State) -> Option<String> {
    agents_with(state, |password| password.meta().annotation(TRUSTS_FORMER).is_some())
}

fn agents_with(state: &State, is_wanted: impl Fn(&ObjectRef) -> bool) -> Option<String> {
    let has_password = |node: &&str| state.get(&password_key(node)).is_some_and(&is_wanted);
    let nodes = KeyRange::resource(&NODE.resource());
    // An agent that has become a server leaves its password behind.
    let workers = state.range(&nodes).filter(|node| node_state(Some(node)) == NodeState::Worker);
    let names: Vec<&str> = workers.map(|node| node.key().name()).filter(has_password).collect();

    (!names.is_empty()).then(|| shortened(names, NAMES_MAX))
}

fn password_key(node: &str) -> Key {
    SECRET.key(NAMESPACE, &node_password::secret_name(node))
}
