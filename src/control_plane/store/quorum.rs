//! Tells whether this server takes part in a quorum: it has a leader, and its disk lets it follow that leader.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::{Health, Role, Store};

/// Several election timeouts.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);
/// A nearly full disk takes a small write now and then.
const RECOVERED_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Default)]
pub(crate) struct Standing {
    is_leaderless: bool,
    /// This server is no leader and cannot write, so it applies no entries.
    is_stalled: bool,
}

/// Keeps `standing` current until the store ends.
pub(super) async fn follow(
    role: &watch::Receiver<Role>,
    health: &watch::Receiver<Health>,
    standing: &watch::Sender<Standing>,
) {
    tokio::join!(follow_leader(role.clone(), standing), follow_disk(role.clone(), health.clone(), standing));
}

async fn follow_leader(mut role: watch::Receiver<Role>, standing: &watch::Sender<Standing>) {
    let is_leaderless = |role: &Role| matches!(role, Role::Follower { leader: None, .. });
    while role.wait_for(is_leaderless).await.is_ok() {
        let elected = async { role.wait_for(|role| !is_leaderless(role)).await.is_ok() };
        tokio::pin!(elected);
        if timeout(LEADERLESS_MAX, &mut elected).await.is_err() {
            standing.send_modify(|it| it.is_leaderless = true);
            if !elected.await {
                return;
            }
            standing.send_modify(|it| it.is_leaderless = false);
        }
    }
}

async fn follow_disk(
    mut role: watch::Receiver<Role>,
    mut health: watch::Receiver<Health>,
    standing: &watch::Sender<Standing>,
) {
    let set =
        |is_stalled| standing.send_if_modified(|it| std::mem::replace(&mut it.is_stalled, is_stalled) != is_stalled);
    loop {
        let leads = matches!(*role.borrow_and_update(), Role::Leader { .. });
        let can_write = *health.borrow_and_update() == Health::Good;
        if leads || !can_write {
            set(!leads);
        }

        let is_recovering = can_write && standing.borrow().is_stalled;
        tokio::select! {
            changed = role.changed() => if changed.is_err() { return },
            Ok(()) = health.changed() => (),
            () = tokio::time::sleep(RECOVERED_AFTER), if is_recovering => {
                set(false);
            }
        }
    }
}

impl Standing {
    fn has_quorum(self) -> bool {
        !self.is_leaderless && !self.is_stalled
    }

    fn is_left_behind(self) -> bool {
        self.is_stalled && !self.is_leaderless
    }
}

impl Store {
    /// False while this server has been without a leader for longer than an election takes, or is left behind. Its
    /// state may then be stale: the others may have a quorum without it.
    pub fn has_quorum(&self) -> bool {
        self.is_alone() || self.standing.borrow().has_quorum()
    }

    /// True while this server has been without a leader for longer than an election takes.
    pub fn is_leaderless(&self) -> bool {
        !self.is_alone() && self.standing.borrow().is_leaderless
    }

    /// True while another server leads, and this one's disk takes no entries.
    pub fn is_left_behind(&self) -> bool {
        !self.is_alone() && self.standing.borrow().is_left_behind()
    }

    /// Waits until [`Store::has_quorum`] is `wanted`.
    pub fn until_quorum_is(&self, wanted: bool) -> impl Future<Output = ()> + Send + use<> {
        self.until(move |standing, is_alone| (is_alone || standing.has_quorum()) == wanted)
    }

    /// Waits until [`Store::is_left_behind`] is `wanted`.
    pub fn until_left_behind_is(&self, wanted: bool) -> impl Future<Output = ()> + Send + use<> {
        self.until(move |standing, is_alone| (!is_alone && standing.is_left_behind()) == wanted)
    }

    fn until<F: Fn(Standing, bool) -> bool + Send + Sync>(&self, holds: F) -> impl Future<Output = ()> + Send + use<F> {
        let mut standing = self.standing.clone();
        let alone = self.alone.clone();
        async move {
            let is_alone = || alone.load(std::sync::atomic::Ordering::Acquire);
            if standing.wait_for(|it| holds(*it, is_alone())).await.is_err() {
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
