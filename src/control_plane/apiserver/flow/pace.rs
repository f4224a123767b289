//! The pace at which nodes reconnect: as fast as the runtime has time for.
//!
//! Seats limit how many requests are in progress, not how many tasks are runnable. A list that never waits frees its
//! seat at once, so after a restart the runtime would queue those of all nodes, and every other request would wait
//! behind them at each of its steps. Here they wait outside of the runtime's queues.
//!
//! There is no rate to tune: a turn lasts until the work that is already runnable has run.

use std::net::IpAddr;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use super::Refused;
use skiff_base::service::compute;
use skiff_base::turns::Turns;
use skiff_object::User;

/// About so many lists are ahead of another request on each thread.
const TURNS_PER_CORE: usize = 4;
const TURNS_PER_NODE: usize = 2;
/// More than the streams of a node's connection.
const WAITING_PER_NODE_MAX: usize = 2_000;
/// Half of the default request timeout. An agent would take a timeout for an outage, but not a refusal.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// The shared queue of the runtime gets what overflows those of its threads, and the wakeups by the store.
const SHARED_QUEUE_LEN_MAX: usize = 64;
const PAUSE: Duration = Duration::from_millis(2);
/// A server that is overloaded by others must still let nodes in.
const PAUSES_MAX: usize = 10;

/// The turns of nodes for their lists.
pub struct Pace {
    turns: Turns,
}

impl Default for Pace {
    fn default() -> Self {
        Self { turns: Turns::new(TURNS_PER_CORE * compute::cores(), TURNS_PER_NODE) }
    }
}

impl Pace {
    /// Returns when a request of this node may start. The turn ends before that, so a slow client cannot keep it.
    pub async fn admit(&self, user: &User, address: IpAddr) -> Result<(), Refused> {
        // The service proxies of all nodes are one user.
        let node = if crate::authz::is_node(user) { user.name.clone() } else { address.to_string() };
        if self.turns.demand(&node) >= WAITING_PER_NODE_MAX {
            return Err(Refused { retry_secs: 1 });
        }

        let _turn = timeout(WAIT_MAX, self.turns.take(&node)).await.map_err(|_| Refused { retry_secs: 1 })?;
        give_way().await;
        Ok(())
    }
}

/// Lets the tasks run that are runnable, and those whose sockets are ready. In an idle runtime it returns at once.
pub async fn give_way() {
    yield_now().await;

    // A thread that has tasks of its own rarely looks at the shared queue, so a yield does not wait for that.
    for _ in 0..PAUSES_MAX {
        if Handle::current().metrics().global_queue_depth() <= SHARED_QUEUE_LEN_MAX {
            return;
        }
        sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    use futures_util::FutureExt;

    use super::*;

    const HERE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
    const THERE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));

    fn node(name: &str) -> Arc<User> {
        User::named(&format!("system:node:{name}"), &["system:nodes"])
    }

    #[tokio::test]
    async fn work_that_is_runnable_goes_first() {
        let pace = Pace::default();
        let other = tokio::spawn(async {});

        assert!(pace.admit(&node("a"), HERE).await.is_ok());
        assert!(other.is_finished());
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_gets_no_turn_is_refused_and_delays_no_other() {
        let pace = Pace { turns: Turns::new(3, 1) };
        let proxy = User::named("system:kube-proxy", &[]);
        let _taken = ["system:node:a", "192.0.2.1"].map(|node| pace.turns.try_take(node).unwrap());

        assert!(pace.admit(&node("a"), THERE).await.is_err());
        assert!(pace.admit(&node("b"), HERE).await.is_ok());
        assert!(pace.admit(&proxy, HERE).await.is_err());
        assert!(pace.admit(&proxy, THERE).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn the_queue_of_a_node_has_a_limit() {
        let pace = Pace { turns: Turns::new(0, 1) };
        let user = node("a");
        let mut waiting: Vec<_> = (0..WAITING_PER_NODE_MAX).map(|_| Box::pin(pace.admit(&user, HERE))).collect();
        assert!(waiting.iter_mut().all(|request| request.now_or_never().is_none()));

        assert!(matches!(pace.admit(&user, HERE).now_or_never(), Some(Err(_))));
    }
}
