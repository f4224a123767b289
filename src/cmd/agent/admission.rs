//! Keeps an agent that has started offline from registering a Node that was deleted meanwhile.
//!
//! Its certificate would allow that. An ordinary start joins first, which needs a valid token for a deleted Node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use skiff_client::{Backend, WatchStream};
use skiff_cluster::join::agent::{self, AgentCredentials, JoinError};
use skiff_cluster::settings::AgentSettings;
use skiff_object::kind::NODE;
use skiff_object::{Answer, Call, Reason, Status, Verb};

/// The kubelet would ask again twice a second.
const REFUSAL_PAUSE: Duration = Duration::from_secs(600);

/// Passes on all calls, but the creation of a Node only after a server has let this agent join.
pub struct JoinBeforeRegistering {
    pub servers: Arc<dyn Backend>,
    pub settings: Arc<AgentSettings>,
    pub credentials: AgentCredentials,
}

impl JoinBeforeRegistering {
    async fn join(&self) -> Result<(), Status> {
        match agent::renew(&self.settings, &self.credentials).await {
            Ok(()) => Ok(()),
            Err(JoinError::Unreachable(status)) => Err(status),
            Err(JoinError::Final(error)) => {
                tracing::error!("{error:#}. This agent gets no pods until you restart it with a valid --token");
                tokio::time::sleep(REFUSAL_PAUSE).await;
                Err(Status::new(Reason::Forbidden, format!("{error:#}")))
            }
        }
    }
}

impl Backend for JoinBeforeRegistering {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>> {
        if call.verb != Verb::Create || call.target.group_resource() != NODE.resource() {
            return self.servers.call(call);
        }
        Box::pin(async move {
            self.join().await?;
            self.servers.call(call).await
        })
    }

    fn watch(&self, call: Call) -> BoxFuture<'_, Result<WatchStream, Status>> {
        self.servers.watch(call)
    }

    fn is_offline(&self) -> bool {
        self.servers.is_offline()
    }
}
