//! Removes a server from the cluster once its Node was deleted and it has stopped.
//!
//! A running server keeps its vote: a restart registers its Node again, which cancels the removal. Only a server that
//! is down is removed, and the quorum never depends on such a one.

use std::time::Duration;

use super::member_directory::put_command;
use super::{Member, PeerClient};
use skiff_apiserver::departure;
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_object::ObjectRef;
use skiff_object::kind::NODE;
use skiff_store::{Change, Command, KeyRange, Store};

const LOOK_PERIOD: Duration = Duration::from_secs(1);
/// This is longer than a failing attempt takes.
const FAILURE_LIFETIME: Duration = Duration::from_secs(30);
/// How long the server must have been silent. A restart takes less.
const SILENCE_MIN: Duration = Duration::from_secs(10);

static NOT_REMOVED: Fault = Fault::warning(
    "ServerNotRemoved",
    "a server whose Node was deleted cannot be removed from the members",
    "See `skiff member list`, and run `skiff member remove`.",
)
.after_secs(60);

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Wait,
    Cancel,
    Remove,
}

pub fn start(scope: &Scope, peer_client: PeerClient, store: Store) {
    scope.supervise_with("departures", (peer_client, store), |(peer_client, store)| Box::pin(run(peer_client, store)));
}

/// Whether the Node of this member was deleted.
pub fn is_pending(store: &Store, member: &Member) -> bool {
    store.state().range(&KeyRange::resource(&departure::resource())).any(|record| record.key().name() == member.id)
}

async fn run(peer_client: &PeerClient, store: &Store) {
    // For how long this server has been the leader with records to settle.
    let mut observed = Duration::ZERO;
    loop {
        let range = KeyRange::resource(&departure::resource());
        let (records, revision) = {
            let state = store.state();
            (state.range(&range).cloned().collect::<Vec<ObjectRef>>(), state.revision())
        };
        if records.is_empty() {
            observed = Duration::ZERO;
            if !store.wait_for_change(range, revision).await {
                return std::future::pending().await;
            }
            continue;
        }

        if store.leads() {
            for record in &records {
                if let Err(error) = settle(peer_client, store, record, observed).await {
                    tracing::warn!(%error, "cannot remove a server whose Node was deleted; retrying");
                    NOT_REMOVED.raise_for("", &error.to_string(), FAILURE_LIFETIME);
                }
            }
            observed += LOOK_PERIOD;
        } else {
            observed = Duration::ZERO;
        }
        tokio::time::sleep(LOOK_PERIOD).await;
    }
}

async fn settle(peer_client: &PeerClient, store: &Store, record: &ObjectRef, observed: Duration) -> anyhow::Result<()> {
    let mut command = Command::delete(record.key().clone(), record.revision());
    let stored = peer_client.directory().all_stored();
    if let Some(member) = stored.into_iter().find(|it| it.id == record.key().name() && !it.is_removed) {
        let id = member.number();
        let Some(status) = store.status().await else { return Ok(()) };
        let heard_ago = status.members.iter().find(|it| it.id == id).and_then(|it| it.heard_ago);
        let silence = if id == store.id() { Duration::ZERO } else { heard_ago.unwrap_or(observed) };
        let has_node = store.state().get(&NODE.key("", &member.name)).is_some();

        match step(&member, has_node, silence) {
            Step::Wait => return Ok(()),
            Step::Cancel => (),
            Step::Remove => {
                store.change_members(Change::Remove(id)).await?;
                tracing::info!(name = member.name, id = member.id, "removed a stopped server whose Node was deleted");
                command.writes.extend(put_command(&Member { is_removed: true, ..member }).writes);
            }
        }
    }

    // A record that remains is settled in the next round.
    store.propose(command).await?;
    Ok(())
}

fn step(member: &Member, has_node: bool, silence: Duration) -> Step {
    if has_node || member.is_agentless {
        Step::Cancel
    } else if silence < SILENCE_MIN {
        Step::Wait
    } else {
        Step::Remove
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stopped_server_without_its_node_is_removed() {
        let server = Member::default();
        assert_eq!(step(&server, false, SILENCE_MIN), Step::Remove);
        assert_eq!(step(&server, false, LOOK_PERIOD), Step::Wait);
        assert_eq!(step(&server, true, SILENCE_MIN), Step::Cancel);
        assert_eq!(step(&Member { is_agentless: true, ..server }, false, SILENCE_MIN), Step::Cancel);
    }
}
