//! Watch clients: one per server, and one that rotates among them. Each resumes from its last revision and must receive
//! every change.

use std::time::Duration;

use futures_util::StreamExt;
use skiff_base::service::Scope;
use skiff_client::Backend;
use skiff_client::remote::RemoteBackend;
use skiff_object::object::ObjectRef;
use skiff_object::{Event, Reason, TreePath};

use super::history::{Kind, Record, WatchEvent};
use super::workload::{NAMESPACE, Servers, is_ours, seen};
use crate::watch;

/// Idle timeout, after which the watcher reconnects.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
const PAUSE: Duration = Duration::from_millis(100);
/// Consecutive failures before switching servers: a longer outage would outlast the retained history.
const FAILURES_MAX: usize = 30;

pub struct Watcher {
    pub number: usize,
    /// The index of its server. A rotating watcher advances it for each connection.
    pub server_index: usize,
    pub rotates: bool,
    pub servers: Servers,
    pub record: Record,
    pub from: u64,
}

impl Watcher {
    /// Runs until it is stopped and has caught up with the newest revision that a client has seen.
    pub async fn run(mut self, stop: Scope) {
        let first = self.from;
        let (mut refusals, mut failures) = (0, 0);
        while !(stop.is_stopping() && self.from >= self.record.newest()) {
            let remote = {
                let servers = self.servers.read().expect("the servers");
                servers[self.server_index % servers.len()].clone()
            };
            match self.watch_once(&remote, self.from != first || refusals > 0, &stop).await {
                // A server that is new or installed a snapshot has less history than the others.
                Err(Reason::Expired | Reason::Gone) => {
                    refusals += 1;
                    self.server_index += 1;
                    assert!(refusals < 60, "watcher {} at {}: no server has this revision", self.number, self.from);
                }
                Err(_) => failures += 1,
                Ok(()) => (refusals, failures) = (0, 0),
            }
            if self.rotates || failures > FAILURES_MAX {
                (self.server_index, failures) = (self.server_index + 1, 0);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn watch_once(&mut self, remote: &RemoteBackend, resumes: bool, stop: &Scope) -> Result<(), Reason> {
        let call = watch::config_maps(NAMESPACE, self.from);
        let opened = tokio::time::timeout(IDLE_TIMEOUT, remote.watch(call)).await;
        let mut events = opened.map_err(|_| Reason::Timeout)?.map_err(|status| status.reason)?;
        let session = self.record.session(self.number, self.server_index, self.from, resumes);
        while let Ok(Some(event)) = tokio::time::timeout(IDLE_TIMEOUT, events.next()).await {
            // Each revision changes one object here, so an event implies that all earlier ones were delivered.
            let upto = match event.map_err(|status| status.reason)? {
                Event::Added(object) => self.record_event(session, &object, Kind::Added),
                Event::Modified { object, .. } => self.record_event(session, &object, Kind::Modified),
                Event::Deleted(object) => self.record_event(session, &object, Kind::Deleted),
                Event::Bookmark { revision, .. } => revision.0,
                Event::Patched(_) => unreachable!("only nodes get deltas"),
            };
            self.record.bookmark(session, upto);
            self.from = self.record.session_end(session);
            if stop.is_stopping() && self.from >= self.record.newest() {
                break;
            }
        }
        Ok(())
    }

    fn record_event(&self, session: usize, object: &ObjectRef, kind: Kind) -> u64 {
        let (tree, revision) = (object.tree(), object.revision().0);
        let name = tree.text("metadata.name");
        if is_ours(name) {
            let (uid, value) = (tree.text("metadata.uid").to_owned(), seen(&tree).value);
            self.record.event(session, WatchEvent { key: name.into(), revision, value, uid, kind });
        }
        revision
    }
}
