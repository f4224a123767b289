//! Lists and watches one resource for the cache, like client-go's Reflector.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};

use super::cache::{Cache, WatchSelector};
use super::list_watch_update::ListWatchUpdate;
use super::subscription::NODE_LEASES;
use skiff_base::backoff::Backoff;
use skiff_object::{Event, ObjectRef, Options, Reason, Revision, Status};

const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(10));
/// Retry delay for a resource that the server does not serve (yet).
const ABSENT_RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(30));
const BATCH_EVENTS_MAX: usize = 1024;
/// Heartbeats of nodes within this time share one snapshot.
const HEARTBEAT_PAUSE: Duration = Duration::from_millis(50);
/// After a larger batch there is no pause, so that the watch does not fall behind.
const HEARTBEAT_BATCH_MAX: usize = 128;

/// Runs until it is cancelled.
pub(super) async fn run(cache: &Cache, follow: &WatchSelector) {
    let (mut failures, mut absences) = (0, 0);
    let mut listed = false;
    loop {
        let began = tokio::time::Instant::now();
        let result = if listed { watch(cache, follow, &mut failures).await } else { list(cache, follow).await };
        // A watch may work for hours without an event.
        if began.elapsed() > RETRY.max {
            failures = 0;
        }
        let pause = match result {
            Ok(()) => {
                listed = true;
                absences = 0;
                Duration::ZERO
            }
            Err(status) if matches!(status.reason, Reason::Expired | Reason::Gone) => {
                listed = false;
                failures += 1;
                RETRY.delay(failures)
            }
            Err(status) if status.is(Reason::NotFound) => {
                tracing::debug!(kind = ?follow.kind, "the server does not have this resource");
                cache.take_in(
                    follow,
                    ListWatchUpdate::Listed { found: HashSet::new(), rest: Vec::new(), revision: Revision::ZERO },
                );
                // A watch would not bring back the objects that were just dropped.
                listed = false;
                absences += 1;
                ABSENT_RETRY.delay(absences)
            }
            Err(status) => {
                failures += 1;
                tracing::debug!(kind = ?follow.kind, %status, failures, "list or watch failed; retrying");
                RETRY.delay(failures)
            }
        };
        tokio::time::sleep(pause).await;
    }
}

async fn list(cache: &Cache, follow: &WatchSelector) -> Result<(), Status> {
    let list = cache.client().list(&follow.kind, &follow.namespace, options(follow)).await?;
    let (mut items, mut found) = (list.items.into_iter(), HashSet::new());
    // Indexing many objects takes long. Other tasks must run in between.
    while items.len() > BATCH_EVENTS_MAX {
        let part: Vec<ObjectRef> = items.by_ref().take(BATCH_EVENTS_MAX).collect();
        found.extend(part.iter().map(|item| item.key().clone()));
        cache.take_in(follow, ListWatchUpdate::Found(part));
        tokio::task::yield_now().await;
    }
    cache.take_in(follow, ListWatchUpdate::Listed { found, rest: items.collect(), revision: list.revision });
    Ok(())
}

/// Applies events until the watch ends.
async fn watch(cache: &Cache, follow: &WatchSelector, failures: &mut u32) -> Result<(), Status> {
    let options = Options {
        resource_version: cache.revision(&follow.kind).to_string(),
        allow_watch_bookmarks: true,
        ..options(follow)
    };
    // Fused, because the end of the stream may be polled again after a batch.
    let mut events = cache.client().watch(&follow.kind, &follow.namespace, options).await?.fuse();
    while let Some(first) = events.next().await {
        *failures = 0;
        let mut batch: Vec<Event> = vec![first?];
        let mut end = None;
        while batch.len() < BATCH_EVENTS_MAX {
            match events.next().now_or_never() {
                Some(Some(Ok(event))) => batch.push(event),
                Some(Some(Err(status))) => {
                    end = Some(status);
                    break;
                }
                Some(None) | None => break,
            }
        }
        let may_pause = batch.len() <= HEARTBEAT_BATCH_MAX && batch.iter().all(is_heartbeat);
        cache.take_in(follow, ListWatchUpdate::Changed(batch));
        if let Some(status) = end {
            return Err(status);
        }
        if may_pause {
            tokio::time::sleep(HEARTBEAT_PAUSE).await;
        }
    }
    Ok(())
}

fn is_heartbeat(event: &Event) -> bool {
    matches!(event, Event::Modified { object, .. } if object.key().as_str().starts_with(NODE_LEASES))
}

fn options(follow: &WatchSelector) -> Options {
    Options {
        label_selector: follow.label_selector.clone(),
        field_selector: follow.field_selector.clone(),
        ..Options::default()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use futures_util::future::BoxFuture;
    use futures_util::stream;

    use super::*;
    use crate::{Backend, Client, WatchStream};
    use skiff_base::clock::ManualClock;
    use skiff_base::service::Scope;
    use skiff_object::kind::POD;
    use skiff_object::{Answer, Call, List, Object, Reply, User};

    /// Lists nothing. Each watch delivers one pod and ends.
    struct Short(AtomicU64);

    impl Backend for Short {
        fn call(&self, _: Call) -> BoxFuture<'_, Result<Answer, Status>> {
            let list = List { items: Vec::new(), revision: Revision(1), ..List::default() };
            Box::pin(async { Ok(Answer { reply: Reply::List(list), warnings: Vec::new() }) })
        }

        fn watch(&self, _: Call) -> BoxFuture<'_, Result<WatchStream, Status>> {
            let number = self.0.fetch_add(1, Ordering::SeqCst) + 2;
            let pod = Object::new(POD.key("default", &format!("pod-{number}")), Revision(number), "{}".into());
            let events = stream::unfold(Some(pod), |pod| async move { Some((Ok(Event::Added(pod?)), None)) });
            Box::pin(async { Ok(events.boxed()) })
        }
    }

    /// Lists all pods once, then fewer. Watches always fail.
    struct Forgetful(AtomicU64);

    const PODS: u64 = 2 * BATCH_EVENTS_MAX as u64 + 100;

    impl Backend for Forgetful {
        fn call(&self, _: Call) -> BoxFuture<'_, Result<Answer, Status>> {
            let is_first = self.0.fetch_add(1, Ordering::SeqCst) == 0;
            let pod = |number| Object::new(POD.key("default", &format!("pod-{number}")), Revision(1), "{}".into());
            let there = (0..PODS).filter(|number| is_first || !matches!(number, 7 | 2_100));
            let items = there.map(pod).collect();
            let revision = Revision(if is_first { 1 } else { 2 });
            let list = List { items, revision, ..List::default() };
            Box::pin(async { Ok(Answer { reply: Reply::List(list), warnings: Vec::new() }) })
        }

        fn watch(&self, _: Call) -> BoxFuture<'_, Result<WatchStream, Status>> {
            Box::pin(async { Err(Status::new(Reason::Expired, "too old")) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn objects_missing_from_a_paginated_list_are_deleted() {
        let scope = Scope::root("test");
        let client = Client::new(Arc::new(Forgetful(AtomicU64::new(0))), User::named("u", &[]), "test");
        let cache = Cache::start(&scope, client, ManualClock::starting_at(0), vec![WatchSelector::all(&POD)]);
        let count = |revision| {
            let known = cache.until(move |snap| {
                let is_known = snap.is_synced() && snap.has_reached(&POD.resource(), Revision(revision));
                is_known.then(|| snap.range("pods/").count() as u64)
            });
            tokio::time::timeout(Duration::from_secs(60), known)
        };
        assert_eq!(count(1).await, Ok(PODS));
        assert_eq!(count(2).await, Ok(PODS - 2));
        scope.cancel();
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_restarts_if_it_ends_right_after_an_event() {
        let scope = Scope::root("test");
        let client = Client::new(Arc::new(Short(AtomicU64::new(0))), User::named("u", &[]), "test");
        let cache = Cache::start(&scope, client, ManualClock::starting_at(0), vec![WatchSelector::all(&POD)]);
        let third = cache.until(|snap| snap.object(&POD.key("default", "pod-4")).map(|pod| pod.revision()));
        let third = tokio::time::timeout(Duration::from_secs(60), third).await;
        assert_eq!(third.expect("the watch restarts"), Revision(4));
    }
}
