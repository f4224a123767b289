//! Tells a lasting loss of the leader from an election.

use std::time::Duration;

use tokio::sync::watch;

use super::{Role, Store};

/// Several election timeouts.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);

/// Keeps `has_quorum` current until the store ends.
pub(super) async fn follow(role: &mut watch::Receiver<Role>, has_quorum: &watch::Sender<bool>) {
    let is_leaderless = |role: &Role| matches!(role, Role::Follower { leader: None, .. });
    while role.wait_for(is_leaderless).await.is_ok() {
        let elected = async { role.wait_for(|role| !is_leaderless(role)).await.is_ok() };
        tokio::pin!(elected);
        if tokio::time::timeout(LEADERLESS_MAX, &mut elected).await.is_err() {
            has_quorum.send_replace(false);
            if !elected.await {
                return;
            }
            has_quorum.send_replace(true);
        }
    }
}

impl Store {
    /// False while this server has been without a leader for longer than an election takes. Its state may then be
    /// stale: the others may have a quorum without it.
    pub fn has_quorum(&self) -> bool {
        self.is_alone() || *self.has_quorum.borrow()
    }

    /// Waits until [`Store::has_quorum`] is `wanted`.
    pub fn until_quorum_is(&self, wanted: bool) -> impl Future<Output = ()> + Send + use<> {
        let mut has_quorum = self.has_quorum.clone();
        let alone = self.alone.clone();
        async move {
            let is_alone = || alone.load(std::sync::atomic::Ordering::Acquire);
            if has_quorum.wait_for(|has| (*has || is_alone()) == wanted).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// The other voters that this server has not heard from lately.
    pub async fn silent_voters(&self) -> Vec<u64> {
        let members = self.status().await.map(|status| status.members).unwrap_or_default();
        let others = members.into_iter().filter(|member| member.is_voter && member.id != self.id);
        others.filter(|member| member.heard_ago.is_none_or(|ago| ago >= LEADERLESS_MAX)).map(|it| it.id).collect()
    }
}
