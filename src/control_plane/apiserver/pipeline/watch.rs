//! WATCH: the changes of a collection, as a stream of events.
//!
//! A watch without a version starts with ADDED events for the existing objects. An object that stops matching the
//! selectors is reported as DELETED, and one that starts matching as ADDED.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use tokio::time::{Instant, Sleep};

use super::Api;
use super::changes::Changes;
use super::read::{check_not_ahead, parse_revision};
use super::resolved_request::ResolvedRequest;
use super::select::Selection;
use crate::audit;
use crate::crd::CustomView;
use crate::node_sync::Whole;
use skiff_object::{Call, Event, Revision, Status};
use skiff_store::{EventKind, EventRef, WatchEnd, WatchError};

/// The changes of a watched collection. An `Err` is the last item; a plain end means watch again
/// from the last seen revision.
pub type Events = Pin<Box<dyn Stream<Item = Result<Event, Status>> + Send>>;

const BOOKMARK_EVERY: Duration = Duration::from_secs(60);
/// Longer ones could overflow the clock.
const TIMEOUT_SECS_MAX: u64 = 365 * 24 * 3_600;

/// How a watch starts.
struct Start {
    from: Revision,
    /// Whether to send ADDED events for the existing objects.
    initial: bool,
    /// Whether a bookmark marks the end of the initial events.
    announce: bool,
    /// The oldest state that the initial events may show.
    oldest: Option<Revision>,
}

struct WatchStream {
    watch: Changes,
    selection: Selection,
    /// The client has seen everything up to this revision. A server that lags may not have reached it yet.
    from: Revision,
    ready: VecDeque<Event>,
    /// When the next bookmark is due, if the client allows bookmarks.
    bookmark: Option<Instant>,
    deadline: Instant,
    /// Fires at the earlier of the two. It is reused, because creating a timer costs more than an event.
    timer: Pin<Box<Sleep>>,
    is_over: bool,
}

impl Api {
    /// Authorizes and starts a watch on a collection or one object.
    pub fn watch(self: &Arc<Self>, call: Call) -> Result<Events, Status> {
        let record = self.record(&call);
        let watched = audit::sync_within(record.clone(), || {
            self.authorize(&call)?;
            self.watch_authorized(call, None)
        });
        let Some(record) = record else { return watched };
        match watched {
            Ok(events) => {
                record.answered(200);
                Ok(Box::pin(events.inspect(move |_| {
                    let _held = &record;
                })))
            }
            Err(status) => {
                record.failed(&status);
                record.answered(status.code());
                Err(status)
            }
        }
    }

    /// `whole` is set if an agent asks.
    pub(crate) fn watch_authorized(self: &Arc<Self>, call: Call, whole: Option<&Whole>) -> Result<Events, Status> {
        let resolved = ResolvedRequest::find(&self.registry, call)?;
        let selection = Selection::of(&resolved)?;
        let state = self.state();
        let start = start_of(&resolved, state.revision())?;
        if let Some(Err(status)) = start.oldest.map(|oldest| check_not_ahead(oldest, state.revision())) {
            return Ok(Box::pin(stream::iter([Err(status)])));
        }
        let changes_after = |from| Changes::after(from, &self.store, &resolved, &selection, whole);
        let watch = match changes_after(start.from) {
            Ok(watch) => watch,
            Err(WatchError::Compacted { oldest }) => {
                let message = format!("too old resource version: {} ({oldest})", start.from);
                return Ok(Box::pin(stream::iter([Err(Status::expired(message))])));
            }
            Err(WatchError::Future { .. }) => changes_after(state.revision()).map_err(closed)?,
            Err(error @ WatchError::Closed) => return Err(closed(error)),
        };
        let mut ready = VecDeque::new();
        if start.initial {
            let range = selection.range(&resolved);
            ready.extend(selection.objects(&state, &range, None).cloned().map(Event::Added));
            if start.announce {
                ready.push_back(Event::Bookmark { revision: state.revision(), initial_done: true });
            }
        }
        let options = &resolved.call.options;
        let secs = match options.timeout_seconds {
            Some(secs) if secs > 0 => secs.unsigned_abs().min(TIMEOUT_SECS_MAX),
            // Add up to 100% jitter, so that clients do not all reconnect at once.
            _ => {
                let least = self.settings.limits.watch_min.as_secs().max(1);
                least + self.rand.next_u64() % least
            }
        };
        let now = Instant::now();
        let deadline = now + Duration::from_secs(secs);
        let bookmark = options.allow_watch_bookmarks.then_some(now + BOOKMARK_EVERY);
        let timer = Box::pin(tokio::time::sleep_until(bookmark.unwrap_or(deadline).min(deadline)));
        let events =
            WatchStream { watch, selection, from: start.from, ready, bookmark, deadline, timer, is_over: false };
        if !resolved.resource.is_custom {
            return Ok(Box::pin(events));
        }
        let (api, view) = (self.clone(), CustomView::of(&resolved));
        Ok(Box::pin(events.filter_map(move |event| {
            let (api, view) = (api.clone(), view.clone());
            async move {
                match event {
                    Ok(event) => view.event(&api, event).await.transpose(),
                    Err(status) => Some(Err(status)),
                }
            }
        })))
    }
}

/// Reads `resourceVersion` and `sendInitialEvents`.
fn start_of(resolved: &ResolvedRequest, now: Revision) -> Result<Start, Status> {
    let options = &resolved.call.options;
    let wanted = parse_revision(&options.resource_version)
        .map_err(|why| Status::bad_request(format!("invalid resource version: {why}")))?;
    let exact = wanted.filter(|revision| *revision != Revision::ZERO);
    Ok(match (options.send_initial_events, exact) {
        (Some(true), _) => Start { from: now, initial: true, announce: options.allow_watch_bookmarks, oldest: exact },
        (Some(false), None) => Start { from: now, initial: false, announce: false, oldest: None },
        (None, None) => Start { from: now, initial: true, announce: false, oldest: None },
        (_, Some(from)) => Start { from, initial: false, announce: false, oldest: None },
    })
}

fn closed(error: WatchError) -> Status {
    Status::new(skiff_object::Reason::ServiceUnavailable, error.to_string())
}

impl Stream for WatchStream {
    type Item = Result<Event, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        let polled = self.poll_event(context);
        self.is_over = matches!(polled, Poll::Ready(None | Some(Err(_))));
        polled
    }
}

impl WatchStream {
    /// The next event, or `None` at the timeout.
    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Event, Status>>> {
        if let Some(event) = self.ready.pop_front() {
            if self.ready.is_empty() {
                self.ready.shrink_to_fit(); // it had room for the whole collection
            }
            return Poll::Ready(Some(Ok(event)));
        }
        while let Poll::Ready(event) = self.watch.poll_next(context) {
            match event {
                Ok(event) if event.revision() <= self.from => (),
                Ok(event) => {
                    if let Some(event) = selected(&self.selection, &event) {
                        return Poll::Ready(Some(Ok(event)));
                    }
                }
                Err(WatchEnd::TooSlow) => {
                    let message = "too old resource version: the watch fell behind";
                    return Poll::Ready(Some(Err(Status::expired(message))));
                }
                Err(WatchEnd::Closed) => return Poll::Ready(None),
            }
        }
        while self.timer.as_mut().poll(context).is_ready() {
            let now = Instant::now();
            if now >= self.deadline {
                return Poll::Ready(None);
            }
            let next = now + BOOKMARK_EVERY;
            self.timer.as_mut().reset(next.min(self.deadline));
            if self.bookmark.as_mut().is_some_and(|due| std::mem::replace(due, next) <= now)
                && let Some(revision) = self.watch.progress()
                && revision >= self.from
            {
                return Poll::Ready(Some(Ok(Event::Bookmark { revision, initial_done: false })));
            }
        }
        Poll::Pending
    }
}

/// Translates a change for a watcher with these selectors.
fn selected(selection: &Selection, event: &EventRef) -> Option<Event> {
    match event.kind() {
        EventKind::Put { object, previous } => {
            let previous = previous.filter(|previous| selection.matches(previous));
            match (selection.matches(object), previous) {
                (true, None) => Some(Event::Added(object.clone())),
                (true, Some(previous)) => Some(Event::Modified { object: object.clone(), previous: previous.clone() }),
                (false, Some(previous)) => Some(Event::Deleted(previous.at_revision(object.revision()))),
                (false, None) => None,
            }
        }
        EventKind::Delete { object, previous } => selection.matches(previous).then(|| Event::Deleted(object.clone())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{World, world};
    use skiff_object::tree::{Tree, json};
    use skiff_object::{Options, Target, User, Verb};

    fn watch(world: &World, options: Options) -> Events {
        let target = Target {
            version: "v1".into(),
            resource: "configmaps".into(),
            namespace: "default".into(),
            ..Target::default()
        };
        let user = User::named("admin", &["system:masters"]);
        let (body, user_agent) = (Default::default(), "test".into());
        world.api.watch(Call { user, verb: Verb::Watch, target, options, body, user_agent }).unwrap()
    }

    /// The events, each with its delay in seconds.
    async fn timed_events(mut events: Events) -> Vec<(String, u64)> {
        let (since, mut timed_events) = (Instant::now(), Vec::new());
        while let Some(event) = events.next().await {
            let kind = match event.unwrap() {
                Event::Bookmark { revision, initial_done } => format!("bookmark {revision} {initial_done}"),
                Event::Added(object) => format!("added {}", object.key().name()),
                other => format!("{other:?}"),
            };
            timed_events.push((kind, since.elapsed().as_secs()));
        }
        timed_events.push(("end".into(), since.elapsed().as_secs()));
        timed_events
    }

    #[tokio::test]
    async fn requested_bookmarks_are_sent_every_minute_until_the_timeout() {
        let world = world().await;
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
        assert_eq!(world.send("POST /api/v1/namespaces/default/configmaps", object).await.0, 201);
        let (_, found) = world.send("GET /api/v1/namespaces/default/configmaps?limit=1", Tree::Null).await;
        let revision = found["metadata"]["resourceVersion"].as_str().unwrap().to_owned();
        let wanted = Options { timeout_seconds: Some(150), allow_watch_bookmarks: true, ..Options::default() };
        let unwanted = Options { timeout_seconds: Some(150), ..Options::default() };
        tokio::time::pause();
        let (with, without) = tokio::join!(timed_events(watch(&world, wanted)), timed_events(watch(&world, unwanted)));
        let bookmark = format!("bookmark {revision} false");
        let expected = [("added a", 0), (&*bookmark, 60), (&*bookmark, 120), ("end", 150)];
        assert_eq!(with, expected.map(|(kind, secs)| (kind.to_owned(), secs)));
        assert_eq!(without, [("added a".to_owned(), 0), ("end".into(), 150)]);
    }

    #[tokio::test]
    async fn a_server_that_lags_repeats_nothing_that_the_client_has_seen() {
        let world = world().await;
        let from = |ahead: u64| Options {
            resource_version: (world.api.state().revision().0 + ahead).to_string(),
            timeout_seconds: Some(90),
            allow_watch_bookmarks: true,
            ..Options::default()
        };
        let passed = watch(&world, from(2));
        let not_reached = watch(&world, from(1_000));

        for name in ["a", "b", "c"] {
            world.ok("POST /api/v1/namespaces/default/configmaps", json!({"metadata": {"name": name}})).await;
        }
        let bookmark = format!("bookmark {} false", world.api.state().revision());

        tokio::time::pause();
        let (passed, not_reached) = tokio::join!(timed_events(passed), timed_events(not_reached));
        let kinds = |events: Vec<(String, u64)>| events.into_iter().map(|(kind, _)| kind).collect::<Vec<_>>();
        assert_eq!(kinds(passed), ["added c", &bookmark, "end"]);
        assert_eq!(kinds(not_reached), ["end"]);
    }
}
