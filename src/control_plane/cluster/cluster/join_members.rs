//! Asks the cluster to add this server as a member, and waits until it is one.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;

use super::{AddMemberRequest, MEMBER, PeerClient, hex};
use skiff_object::Reason;
use skiff_store::Store;

const RETRY: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(15);

/// Returns when this server is a member and has received the cluster's state.
pub async fn join_members(peer_client: &PeerClient, store: &Store, first: Option<String>) -> Result<()> {
    let mut members = store.members();
    let own = peer_client.own().context("the peer client is open")?;
    let arrival = AddMemberRequest { member: own.clone(), replaces: store.replaces().map(hex).unwrap_or_default() };
    let body = Bytes::from(serde_json::to_vec(&arrival)?);
    loop {
        if members.borrow_and_update().contains(store.id()) {
            return Ok(());
        }
        let known = peer_client.directory().all().into_iter().filter(|it| it.id != own.id).map(|it| it.address);
        for address in first.iter().cloned().chain(known) {
            match peer_client.post_to(&address, MEMBER, body.clone(), TIMEOUT).await {
                Ok(_) => break,
                Err(failure) if failure.status.is(Reason::Forbidden) => bail!("{}", failure.status.message),
                Err(failure) => {
                    tracing::warn!(address, status = %failure.status, "cannot become a member yet; retrying")
                }
            }
        }
        let _ = tokio::time::timeout(RETRY, members.changed()).await;
    }
}
