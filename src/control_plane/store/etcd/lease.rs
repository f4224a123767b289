//! This server's lease: while it is kept alive the server counts as running and may lead.

use std::time::Duration;

use tokio::sync::{mpsc, watch};

use super::client::{Etcd, ResponseStream};
use super::election::{LeaderElection, LeaderKey};
use super::error::{EtcdError, EtcdErrorKind};
use super::layout::{Layout, created, delete, put};
use super::proto::{KeepAliveRequest, KeepAliveResponse, Relation, TxnRequest};
use crate::Health;
use skiff_base::clock::ClockRef;

/// The lease TTL: how long others wait for a failed server. etcd does not allow less than its election timeout.
pub(super) const LEASE_TTL: Duration = Duration::from_secs(4);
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
    pub identity: Identity,
    pub election: LeaderElection,
    pub health: watch::Sender<Health>,
    pub clock: ClockRef,
}

impl LeaseKeeper {
    /// Creates a lease and registers this server on it; repeats that whenever the lease expires. Never returns.
    pub async fn run(self) {
        loop {
            match self.hold().await {
                Ok(()) => tracing::warn!("the etcd lease expired; requesting a new one"),
                Err(error) if error.kind == EtcdErrorKind::Full => self.enter_delete_only(&error),
                Err(error) => tracing::debug!(%error, "cannot acquire an etcd lease"),
            }
            self.election.set_lease(None);
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Returns when the lease has expired.
    async fn hold(&self) -> Result<(), EtcdError> {
        let asked = self.clock.elapsed();
        let lease = self.etcd.grant(LEASE_TTL).await?;
        self.election.set_delete_only_term(None);
        let ttl = Duration::from_secs(u64::try_from(lease.ttl).unwrap_or(0));
        let layout = self.etcd.layout();
        let register = vec![put(layout.server(self.identity.id), self.identity.instance.clone().into(), lease.id)];
        self.etcd.txn(TxnRequest { success: register, ..TxnRequest::default() }).await?;
        let mut expiry = asked + ttl.saturating_sub(MARGIN);
        self.election.set_lease(Some(lease.id));
        loop {
            // Until it has certainly expired the lease may still exist: then the term continues.
            match self.renew(lease.id, ttl, &mut expiry).await {
                Ok(()) => return Ok(()),
                Err(error) if error.kind == EtcdErrorKind::LeaseGone => return Ok(()),
                Err(error) => tracing::debug!(%error, "cannot renew the lease; retrying"),
            }
            let left = expiry.saturating_sub(self.clock.elapsed());
            if left.is_zero() {
                self.election.set_lease(None);
            }
            tokio::time::sleep(if left.is_zero() { RETRY } else { left.min(RETRY) }).await;
        }
    }

    /// Renews the lease on one stream until the stream breaks or the lease expires.
    async fn renew(&self, id: i64, ttl: Duration, expiry: &mut Duration) -> Result<(), EtcdError> {
        let (ask, mut asked) = mpsc::channel(1);
        let mut sent = self.clock.elapsed();
        let _ = ask.try_send(KeepAliveRequest { id });
        let requests = futures_util::stream::poll_fn(move |cx| asked.poll_recv(cx));
        let mut responses = self.step_down_if_late(*expiry, self.etcd.keep_alive(requests)).await?;
        loop {
            let response: KeepAliveResponse = self.step_down_if_late(*expiry, next(&mut responses)).await?;
            self.etcd.observe_revision(response.header.as_ref());
            if response.ttl <= 0 {
                return Ok(());
            }
            *expiry = sent + ttl.saturating_sub(MARGIN);
            self.election.set_lease(Some(id));
            tokio::time::sleep(ttl / 3).await;
            sent = self.clock.elapsed();
            if ask.send(KeepAliveRequest { id }).await.is_err() {
                return Err(responses.lost("the stream ended"));
            }
        }
    }

    /// Steps down when `pending_call` takes longer than the lease is valid, and continues waiting.
    async fn step_down_if_late<T>(&self, expiry: Duration, pending_call: impl Future<Output = T>) -> T {
        tokio::pin!(pending_call);
        let left = expiry.saturating_sub(self.clock.elapsed());
        if let Ok(done) = tokio::time::timeout(left, &mut pending_call).await {
            return done;
        }
        self.election.set_lease(None);
        pending_call.await
    }

    /// Becomes leader when there is none. Never returns; `is_backing_off` leaves the leadership to others for now.
    pub async fn campaign(self, is_backing_off: impl Fn() -> bool) {
        let mut changes = self.election.changes();
        loop {
            changes.borrow_and_update();
            let state = self.election.state();
            let wait = match (state.leader, state.lease) {
                (None, Some(_)) if is_backing_off() => Some(RETRY),
                (None, Some(lease)) => {
                    match self.etcd.txn(claim(self.etcd.layout(), &self.identity, lease)).await {
                        Ok(_) => (),
                        Err(error) if error.kind == EtcdErrorKind::Full => self.enter_delete_only(&error),
                        Err(error) => tracing::debug!(%error, "cannot acquire leadership"),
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

    /// Without space in etcd no server can become leader, but deleting must remain possible.
    fn enter_delete_only(&self, error: &EtcdError) {
        report_full(&self.health, error);
        let term = self.election.state().delete_only_term.unwrap_or_else(|| self.etcd.newest());
        self.election.set_delete_only_term(Some(term));
    }

    /// Revokes the lease of an earlier process of this server.
    pub async fn revoke_previous(&self, lease: i64) {
        match self.etcd.revoke(lease).await {
            Ok(()) => tracing::debug!("revoked the lease of this server's previous process"),
            Err(error) => tracing::debug!(%error, "cannot revoke the lease of this server's previous process"),
        }
    }

    /// Gives up leadership, if this server is the leader.
    pub async fn resign(&self) {
        let state = self.election.state();
        let Some(key) = state.leader.filter(|key| state.lease == Some(key.lease)) else { return };
        let leader = self.etcd.layout().leader();
        let compare = vec![created(leader.clone(), Relation::Equal, key.term)];
        let request = TxnRequest { compare, success: vec![delete(leader)], failure: Vec::new() };
        if let Err(error) = self.etcd.txn(request).await {
            tracing::debug!(%error, "cannot release leadership");
        }
    }

    /// Revokes the lease when the server stops, so that others need not wait.
    pub async fn end(&self) {
        if let Some(lease) = self.election.state().lease {
            let _ = self.etcd.revoke(lease).await; // otherwise it expires
        }
    }
}

async fn next(responses: &mut ResponseStream<KeepAliveResponse>) -> Result<KeepAliveResponse, EtcdError> {
    responses.next().await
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

fn claim(layout: &Layout, identity: &Identity, lease: i64) -> TxnRequest {
    let value = LeaderKey::value(identity.id, &identity.instance);
    let compare = vec![created(layout.leader(), Relation::Equal, 0)];
    let success = vec![put(layout.leader(), value.into(), lease), put(layout.headroom(), Default::default(), 0)];
    TxnRequest { compare, success, failure: Vec::new() }
}
