//! This server's lease: while it is kept alive the server counts as running and may lead.

use std::time::Duration;

use tokio::sync::{mpsc, watch};

use super::client::{Answers, Etcd};
use super::election::{LeaderElection, LeaderKey};
use super::error::{EtcdError, EtcdErrorKind};
use super::layout::{Layout, created, delete, put};
use super::proto::{KeepAliveRequest, KeepAliveResponse, Relation, TxnRequest};
use crate::base::clock::ClockRef;
use crate::store::Health;

/// How long others wait for a server that is gone. etcd does not allow less than its election timeout.
pub(super) const LIFE: Duration = Duration::from_secs(4);
/// Safety margin before the lease expires in etcd, because clocks may differ.
const MARGIN: Duration = Duration::from_millis(500);
const RETRY: Duration = Duration::from_millis(250);

/// This server's identity.
#[derive(Clone, Debug)]
pub(super) struct Identity {
    pub id: u64,
    pub instance: String,
}

#[derive(Clone)]
pub(super) struct LeaseKeeper {
    pub etcd: Etcd,
    pub who: Identity,
    pub election: LeaderElection,
    pub health: watch::Sender<Health>,
    pub clock: ClockRef,
}

impl LeaseKeeper {
    /// Creates a lease and registers this server on it; repeats that whenever the lease expires. Never returns.
    pub async fn run(self) {
        loop {
            match self.hold().await {
                Ok(()) => tracing::warn!("the lease in etcd ran out; taking a new one"),
                Err(error) if error.kind == EtcdErrorKind::Full => self.stand_in(&error),
                Err(error) => tracing::debug!(%error, "no lease in etcd"),
            }
            self.election.set_lease(None);
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Returns when the lease has expired.
    async fn hold(&self) -> Result<(), EtcdError> {
        let asked = self.clock.elapsed();
        let lease = self.etcd.grant(LIFE).await?;
        self.election.set_stand_in(None);
        let life = Duration::from_secs(u64::try_from(lease.ttl).unwrap_or(0));
        let layout = self.etcd.layout();
        let show = vec![put(layout.server(self.who.id), self.who.instance.clone().into(), lease.id)];
        self.etcd.txn(TxnRequest { success: show, ..TxnRequest::default() }).await?;
        let mut ends = asked + life.saturating_sub(MARGIN);
        self.election.set_lease(Some(lease.id));
        loop {
            // Until it has certainly expired the lease may still exist: then the term continues.
            match self.prolong(lease.id, life, &mut ends).await {
                Ok(()) => return Ok(()),
                Err(error) if error.kind == EtcdErrorKind::LeaseGone => return Ok(()),
                Err(error) => tracing::debug!(%error, "cannot prolong the lease; trying again"),
            }
            let left = ends.saturating_sub(self.clock.elapsed());
            if left.is_zero() {
                self.election.set_lease(None);
            }
            tokio::time::sleep(if left.is_zero() { RETRY } else { left.min(RETRY) }).await;
        }
    }

    /// Renews the lease on one stream until the stream breaks or the lease expires.
    async fn prolong(&self, id: i64, life: Duration, ends: &mut Duration) -> Result<(), EtcdError> {
        let (ask, mut asked) = mpsc::channel(1);
        let mut sent = self.clock.elapsed();
        let _ = ask.try_send(KeepAliveRequest { id });
        let questions = futures_util::stream::poll_fn(move |cx| asked.poll_recv(cx));
        let mut answers = self.in_time(*ends, self.etcd.keep_alive(questions)).await?;
        loop {
            let answer: KeepAliveResponse = self.in_time(*ends, next(&mut answers)).await?;
            self.etcd.saw(answer.header.as_ref());
            if answer.ttl <= 0 {
                return Ok(());
            }
            *ends = sent + life.saturating_sub(MARGIN);
            self.election.set_lease(Some(id));
            tokio::time::sleep(life / 3).await;
            sent = self.clock.elapsed();
            if ask.send(KeepAliveRequest { id }).await.is_err() {
                return Err(answers.nonsense("the stream ended"));
            }
        }
    }

    /// Steps down when `asking` takes longer than the lease is valid, and continues waiting.
    async fn in_time<T>(&self, ends: Duration, asking: impl Future<Output = T>) -> T {
        tokio::pin!(asking);
        let left = ends.saturating_sub(self.clock.elapsed());
        if let Ok(done) = tokio::time::timeout(left, &mut asking).await {
            return done;
        }
        self.election.set_lease(None);
        asking.await
    }

    /// Becomes leader when there is none. Never returns; `is_backing_off` leaves the leadership to others for now.
    pub async fn campaign(self, is_backing_off: impl Fn() -> bool) {
        let mut changes = self.election.changes();
        loop {
            changes.borrow_and_update();
            let known = self.election.known();
            let wait = match (known.leader, known.lease) {
                (None, Some(_)) if is_backing_off() => Some(RETRY),
                (None, Some(lease)) => {
                    match self.etcd.txn(claim(self.etcd.layout(), &self.who, lease)).await {
                        Ok(_) => (),
                        Err(error) if error.kind == EtcdErrorKind::Full => self.stand_in(&error),
                        Err(error) => tracing::debug!(%error, "cannot take the lead"),
                    }
                    Some(RETRY) // by then the leader is known
                }
                _ => None,
            };
            match wait {
                Some(limit) => drop(tokio::time::timeout(limit, changes.changed()).await),
                None => drop(changes.changed().await),
            }
        }
    }

    /// Without space in etcd nobody can become leader, but deleting must remain possible.
    fn stand_in(&self, error: &EtcdError) {
        report_full(&self.health, error);
        let term = self.election.known().stand_in.unwrap_or_else(|| self.etcd.newest());
        self.election.set_stand_in(Some(term));
    }

    /// Revokes the lease of an earlier process of this server.
    pub async fn take_over(&self, lease: i64) {
        match self.etcd.revoke(lease).await {
            Ok(()) => tracing::debug!("ended the lease of this server's last run"),
            Err(error) => tracing::debug!(%error, "cannot end the lease of this server's last run"),
        }
    }

    /// Gives up leadership, if this server is the leader.
    pub async fn give_up(&self) {
        let known = self.election.known();
        let Some(key) = known.leader.filter(|key| known.lease == Some(key.lease)) else { return };
        let leader = self.etcd.layout().leader();
        let compare = vec![created(leader.clone(), Relation::Equal, key.term)];
        let request = TxnRequest { compare, success: vec![delete(leader)], failure: Vec::new() };
        if let Err(error) = self.etcd.txn(request).await {
            tracing::debug!(%error, "cannot give the lead back");
        }
    }

    /// Revokes the lease when the server stops, so that others need not wait.
    pub async fn end(&self) {
        if let Some(lease) = self.election.known().lease {
            let _ = self.etcd.revoke(lease).await; // otherwise it expires
        }
    }
}

async fn next(answers: &mut Answers<KeepAliveResponse>) -> Result<KeepAliveResponse, EtcdError> {
    answers.next().await
}

/// Logs once what the operator has to do.
pub(super) fn report_full(health: &watch::Sender<Health>, error: &EtcdError) {
    if health.send_replace(Health::DiskFull) != Health::DiskFull {
        tracing::error!(
            %error,
            "etcd has no space left and only deletes: delete objects or raise etcd's --quota-backend-bytes, then run \
             `etcdctl defrag --cluster` and `etcdctl alarm disarm`"
        );
    }
}

/// Records that a write was accepted.
pub(super) fn report_writable(health: &watch::Sender<Health>) {
    health.send_if_modified(|health| {
        let was_full = *health == Health::DiskFull;
        if was_full {
            tracing::info!("etcd has space again: writes are accepted");
            *health = Health::Good;
        }
        was_full
    });
}

fn claim(layout: &Layout, who: &Identity, lease: i64) -> TxnRequest {
    let value = LeaderKey::value(who.id, &who.instance);
    let compare = vec![created(layout.leader(), Relation::Equal, 0)];
    let success = vec![put(layout.leader(), value.into(), lease), put(layout.headroom(), Default::default(), 0)];
    TxnRequest { compare, success, failure: Vec::new() }
}
