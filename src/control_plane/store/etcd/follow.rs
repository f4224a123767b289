//! Mirrors etcd: reads everything once, then watches all changes.
//!
//! After a broken connection the watch resumes. If etcd has compacted that revision, everything is read again: if it is
//! unchanged, watches continue; otherwise the watch history is reset and watches end.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::client::{Etcd, ResponseStream};
use super::election::LeaderElection;
use super::error::{EtcdError, EtcdErrorKind};
use super::layout::{decode, modified, signed};
use super::lease::report_writable;
use super::mirror::EtcdMirror;
use super::proto::{EventType, RangeRequest, WatchEvent, WatchResponse, revision};
use crate::Health;
use crate::metrics::Metrics;
use crate::raft::Members;
use crate::watch_cache::WatchCache;
use skiff_base::clock::ClockRef;
use skiff_object::Revision;
use skiff_object::kind::NAMESPACE;

/// Objects per read request.
const PAGE_LEN: i64 = 250;
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(2);

/// Everything below `state/` at one revision.
pub(super) async fn read_all(etcd: &Etcd) -> Result<EtcdMirror, EtcdError> {
    let (mut key, range_end) = etcd.layout().state();
    let (mut mirror, mut at) = (EtcdMirror::default(), 0);
    loop {
        let request =
            RangeRequest { key, range_end: range_end.clone(), limit: PAGE_LEN, revision: at, count_only: false };
        let response = etcd.range(request).await?;
        if at == 0 {
            at = signed(revision(response.header.as_ref()));
        }
        mirror.read(etcd.layout(), &response.kvs);
        match response.kvs.last().filter(|_| response.more) {
            Some(last) => key = [&last.key[..], &[0]].concat().into(),
            None => break,
        }
    }
    mirror.reach(Revision(u64::try_from(at).unwrap_or(0)));
    Ok(mirror)
}

/// Publishes the contents of etcd.
pub(super) struct Follower {
    pub etcd: Etcd,
    pub mirror: EtcdMirror,
    pub watch_cache: Arc<WatchCache>,
    pub metrics: Arc<Metrics>,
    pub clock: ClockRef,
    pub election: LeaderElection,
    pub members: watch::Sender<Members>,
    pub health: watch::Sender<Health>,
}

impl Follower {
    /// Never returns.
    pub async fn run(mut self) {
        // After a working connection retry immediately: another endpoint may continue without a visible interruption.
        let mut retry = Duration::ZERO;
        let mut is_just_read = true;
        loop {
            let error = match self.follow(&mut retry, std::mem::take(&mut is_just_read)).await {
                Ok(never) => match never {},
                Err(error) if error.kind == EtcdErrorKind::Compacted => match self.relist().await {
                    Ok(()) => {
                        is_just_read = true;
                        continue;
                    }
                    Err(error) => error,
                },
                Err(error) => error,
            };
            tracing::debug!(%error, "the etcd watch failed; retrying");
            if !retry.is_zero() {
                self.report_unreachable(&error);
            }
            retry = (retry * 2).clamp(RETRY_MIN, RETRY_MAX);
            tokio::time::sleep(retry).await;
        }
    }

    async fn follow(&mut self, retry: &mut Duration, is_just_read: bool) -> Result<!, EtcdError> {
        // Before the watch: while nobody reads its missed events, they would hold up all answers on the connection.
        if !is_just_read && (self.rolled_back(0).await? || self.has_diverged().await?) {
            return Err(self.etcd.error(EtcdErrorKind::Compacted, "it has another history"));
        }

        let mut responses = self.etcd.watch(self.mirror.state.revision().0 + 1).await?;
        let mut part = Vec::new();
        loop {
            let response = self.next(&mut responses).await?;
            self.etcd.observe_revision(response.header.as_ref());
            if response.created {
                if self.rolled_back(revision(response.header.as_ref())).await? {
                    let error = responses.lost("etcd's revision decreased");
                    return Err(EtcdError { kind: EtcdErrorKind::Compacted, ..error });
                }
                *retry = Duration::ZERO;
                self.report_reachable();
            }
            part.extend(response.events);
            let rest = match response.fragment {
                true => part.split_off(complete_len(&part)),
                false => Vec::new(),
            };
            self.apply_events(&part);
            part = rest;
        }
    }

    async fn next(&self, responses: &mut ResponseStream<WatchResponse>) -> Result<WatchResponse, EtcdError> {
        let response = responses.next().await?;
        if response.compact_revision > 0 {
            return Err(EtcdError {
                kind: EtcdErrorKind::Compacted,
                ..responses.lost("the watch revision has been compacted")
            });
        }
        match response.canceled {
            true => Err(responses.lost(format!("the watch was cancelled: {}", response.cancel_reason))),
            false => Ok(response),
        }
    }

    /// Whether etcd's revision is older than the last one seen. A watch from a future revision would wait silently, as
    /// after a restore from a snapshot. A member may only lag slightly.
    async fn rolled_back(&self, seen: u64) -> Result<bool, EtcdError> {
        let ours = self.mirror.state.revision().0;
        if seen >= ours {
            return Ok(false);
        }
        let head = RangeRequest { key: self.etcd.layout().head(), ..RangeRequest::default() };
        Ok(revision(self.etcd.range(head).await?.header.as_ref()) < ours)
    }

    /// Whether etcd had other objects than the mirror at the mirror's revision. After a restore, new writes use the old
    /// revisions again. They do not repeat the newest object, and they rarely lead to the same count.
    async fn has_diverged(&self) -> Result<bool, EtcdError> {
        let (state, layout) = (&self.mirror.state, self.etcd.layout());
        let Some(newest) = state.objects.values().max_by_key(|object| object.revision()) else { return Ok(false) };
        let revision = signed(state.revision().0);

        let request = RangeRequest { key: layout.object(newest.key()), revision, ..RangeRequest::default() };
        let stored = self.etcd.range(request).await?.kvs.pop().and_then(|kv| decode(newest.key().clone(), &kv).ok());
        let count = self.etcd.range(RangeRequest { revision, ..layout.object_count() }).await?.count;
        Ok(stored.is_none_or(|stored| stored.bytes() != newest.bytes()) || usize::try_from(count) != Ok(state.len()))
    }

    fn apply_events(&mut self, events: &[WatchEvent]) {
        if events.is_empty() {
            return;
        }
        let now = self.clock.elapsed();
        let records = self.mirror.apply(self.etcd.layout(), events, now);
        let kept = self.watch_cache.publish(self.mirror.state.clone(), records, now);
        self.metrics.keeps(kept);
        self.publish_status();
        // The leader receives it with its own writes.
        if events.iter().any(|event| event.r#type == i32::from(EventType::Put)) && !self.election.state().leads() {
            report_writable(&self.health);
        }
    }

    async fn relist(&mut self) -> Result<(), EtcdError> {
        let mut mirror = read_all(&self.etcd).await?;
        // The nodes would end all pods. While the mirror has its leader, this server writes no objects there.
        if cluster_id(&self.mirror).is_some_and(|id| cluster_id(&mirror) != Some(id)) {
            return Err(self.etcd.error(EtcdErrorKind::Unavailable, "it no longer has this cluster: restore its data"));
        }

        let rolled_back = mirror.state.revision() < self.mirror.state.revision();
        if rolled_back {
            self.etcd.roll_back_to(mirror.state.revision().0);
            tracing::error!(
                had = %self.mirror.state.revision(), now = %mirror.state.revision(),
                "etcd's revision decreased: was it restored from a snapshot? clients must list again"
            );
        }
        match mirror.is_same_as(&self.mirror) && !rolled_back {
            true => {
                self.watch_cache.publish(mirror.state.clone(), Vec::new(), self.clock.elapsed());
            }
            false => {
                tracing::warn!(
                    "etcd was restored, or has compacted events that this server lacks: closing all watches"
                );
                self.watch_cache.reset(mirror.state.clone());
            }
        }
        self.mirror = mirror;
        self.publish_status();
        Ok(())
    }

    /// Updates everything but objects; the objects must have been published.
    pub(crate) fn publish_status(&self) {
        let state = &self.mirror.state;
        self.metrics.last_index.set(state.revision().0);
        self.metrics.applied_index.set(state.revision().0);
        self.metrics.revision.set(state.revision().0);
        self.metrics.objects.set(state.len() as u64);
        self.metrics.object_bytes.set(state.object_bytes());
        let members = Members { voters: self.mirror.servers.keys().copied().collect(), ..Members::default() };
        self.members.send_if_modified(|published| {
            let is_new = *published != members;
            *published = members;
            is_new
        });
        self.election.set_leader(self.mirror.leader.clone());
    }

    fn report_reachable(&self) {
        let recovers = |health: &mut Health| match health {
            Health::Unreachable { .. } => {
                *health = Health::Good;
                true
            }
            _ => false,
        };
        if self.health.send_if_modified(recovers) {
            tracing::info!("etcd is reachable again");
        }
    }

    fn report_unreachable(&self, error: &EtcdError) {
        let before = self.health.send_replace(Health::Unreachable { reason: error.to_string().into() });
        if before == Health::Good {
            tracing::warn!(%error, "etcd is unreachable: serving reads from memory, rejecting writes");
        }
    }
}

/// The namespace `kube-system` lasts as long as its cluster.
fn cluster_id(mirror: &EtcdMirror) -> Option<&str> {
    Some(mirror.state.get(&NAMESPACE.key("", "kube-system"))?.meta().uid())
}

/// The number of `events` before the last revision, which may be incomplete.
fn complete_len(events: &[WatchEvent]) -> usize {
    let at = |event: &WatchEvent| event.kv.as_ref().map(modified);
    let last = events.last().and_then(at);
    events.iter().position(|event| at(event) == last).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fragment_holds_back_its_last_revision() {
        let complete = |revisions: &[i64]| {
            let kv = |mod_revision| Some(crate::etcd::proto::KeyValue { mod_revision, ..Default::default() });
            let events: Vec<_> = revisions.iter().map(|it| WatchEvent { kv: kv(*it), ..Default::default() }).collect();
            complete_len(&events)
        };
        assert_eq!([complete(&[]), complete(&[7, 7]), complete(&[7, 7, 8]), complete(&[7, 8, 8])], [0, 0, 2, 1]);
    }
}
