//! Leaves a server as soon as another one reports it as down.
//!
//! An agent's watches wait on one server, and its pings are rare. If that server dies silently, the news has to come
//! over another connection: until then, the node's proxy sends pods there.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;

use super::pool::{Server, ServerPool};
use skiff_client::{Backend, target};
use skiff_object::kind::ENDPOINT_SLICE;
use skiff_object::view::EndpointSlice;
use skiff_object::{Body, Call, Event, Options, Status, User, Verb};

const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// The watch is silent while nothing changes, so only its renewal costs traffic.
const WATCH_SECS: i64 = 24 * 3_600;

/// Follows the endpoints of the `kubernetes` Service at `server`, if there are other servers.
pub(super) async fn follow_reports(pool: &ServerPool, server: &Server, user: &str) -> ! {
    loop {
        // The pool owns the sender, so this cannot fail.
        let _ = pool.changes().wait_for(|_| pool.to_hold().len() > 1).await;
        if let Err(status) = watch(pool, server, user).await {
            tracing::debug!(server = server.endpoint.authority(), %status, "cannot watch the list of servers");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn watch(pool: &ServerPool, server: &Server, user: &str) -> Result<(), Status> {
    let field_selector = "metadata.name=kubernetes".into();
    let call = Call {
        user: User::named(user, &[]),
        verb: Verb::Watch,
        target: target(&ENDPOINT_SLICE, "default", "", ""),
        options: Options { field_selector, timeout_seconds: Some(WATCH_SECS), ..Options::default() },
        body: Body::None,
        user_agent: "skiff-agent".into(),
    };
    let mut events = server.remote.watch(call).await?;

    let mut ready = ReadyHosts::default();
    while let Some(event) = events.next().await {
        if let Event::Added(object) | Event::Modified { object, .. } = event? {
            // A server that has returned replays the news of its own failure.
            let failed = ready.update(&object.view::<EndpointSlice>());
            failed.iter().filter(|host| **host != server.endpoint.host).for_each(|host| pool.leave(host));
        }
    }
    Ok(())
}

#[derive(Default)]
struct ReadyHosts(BTreeSet<String>);

impl ReadyHosts {
    /// Returns the hosts that have become unready. Each failure counts once, so that an agent can use a server again
    /// that only the leader cannot reach.
    fn update(&mut self, slice: &EndpointSlice) -> Vec<String> {
        let before = std::mem::take(&mut self.0);
        let mut failed = Vec::new();
        for endpoint in &slice.endpoints {
            let hosts = endpoint.addresses.iter().cloned();
            match endpoint.conditions.ready {
                Some(false) => failed.extend(hosts.filter(|host| before.contains(host))),
                Some(true) | None => self.0.extend(hosts),
            }
        }
        failed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_left_once_for_each_failure() {
        let mut hosts = ReadyHosts::default();
        let left = [false, true, false, false, true, false].map(|ready| {
            let slice = format!(r#"{{"endpoints":[{{"addresses":["a"],"conditions":{{"ready":{ready}}}}}]}}"#);
            hosts.update(&serde_json::from_str(&slice).unwrap()).concat()
        });
        assert_eq!(left, ["", "", "a", "", "", "a"]);
    }
}
