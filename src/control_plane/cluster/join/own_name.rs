//! Keeps a server from running the node of an agent that has the same name.
//!
//! A server that joins is checked by the others. One that has joined with `--disable-agent` is not, until it drops the flag.

use anyhow::{Result, anyhow};

use super::agent::saved_password;
use super::name_claim::{NodeState, Password, decide_for_server};
use super::passwords::StoredPassword;
use super::server::node_state;
use crate::settings::MemberSettings;
use skiff_apiserver::Api;
use skiff_object::kind::NODE;

/// Fails if the Node with this server's name belongs to another machine.
pub async fn check(api: &Api, config: &MemberSettings) -> Result<()> {
    let name = &config.name;
    let key = NODE.key("", name);
    // The usual start waits for no leader.
    if node_state(api.state().get(&key)) == NodeState::ControlPlane {
        return Ok(());
    }

    // A node starts without a quorum too, so the local state has to do if no leader confirms it.
    if api.store.has_quorum() {
        let _ = api.fresh("").await;
    }

    let state = api.state();
    let node = node_state(state.get(&key));
    let offered = saved_password(&config.data_dir)?.unwrap_or_default();
    let password = match StoredPassword::of(&state, name).compare(&offered, api.now()).await? {
        // An agent that joins under a member's name gets no password. The Node is not of a machine that never had one.
        Password::NotStored if !config.data_dir.join("agent/kubelet").exists() => Password::Differs,
        password => password,
    };
    decide_for_server(node, password).map_err(|refusal| anyhow!("{}", refusal.status(name).message))
}
