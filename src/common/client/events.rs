//! Records events about objects, like client-go's EventRecorder. `Event` objects are written in the background.
//!
//! Recording never blocks and never fails. Events are dropped when the queue is full.

use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;

use super::Client;
use super::correlate::{Correlation, Correlator};
use skiff_base::clock::ClockRef;
use skiff_base::service::Scope;
use skiff_object::kind::EVENT;
use skiff_object::tree::json;
use skiff_object::view::Reference;
use skiff_object::{PatchKind, Reason, Timestamp, Tree, TreePath};

const QUEUE_NOTES_MAX: usize = 1024;
const BATCH_NOTES_MAX: usize = 32;
/// Time for queued events after the scope stops. Each takes an fsync, so a full queue would delay the shutdown.
const FLUSH_LIMIT: std::time::Duration = std::time::Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventType {
    Normal,
    Warning,
}

/// An event about an object.
#[derive(Clone, Debug, PartialEq)]
pub struct ObjectEvent {
    pub regarding: Reference,
    pub kind: EventType,
    pub reason: String,
    pub message: String,
    /// The action, for components that use the fields of `events.k8s.io/v1` (the scheduler).
    pub action: Option<&'static str>,
    pub related: Option<Reference>,
    /// Of the `Event` object. A repetition does not change them.
    pub annotations: Vec<(&'static str, String)>,
}

impl ObjectEvent {
    pub fn new(regarding: Reference, kind: EventType, reason: &str, message: impl Into<String>) -> Self {
        Self {
            regarding,
            kind,
            reason: reason.into(),
            message: message.into(),
            action: None,
            related: None,
            annotations: Vec::new(),
        }
    }

    pub fn normal(regarding: Reference, reason: &str, message: impl Into<String>) -> Self {
        Self::new(regarding, EventType::Normal, reason, message)
    }

    pub fn warning(regarding: Reference, reason: &str, message: impl Into<String>) -> Self {
        Self::new(regarding, EventType::Warning, reason, message)
    }
}

/// Records events as one component. Cheap to clone.
#[derive(Clone)]
pub struct EventRecorder {
    queue: mpsc::Sender<Queued>,
    source: Arc<Source>,
}

type Queued = (Arc<Source>, ObjectEvent);

/// The reporting component.
struct Source {
    component: String,
    host: String,
}

impl EventRecorder {
    /// Starts the task that writes the events of this recorder and of its copies.
    pub fn start(scope: &Scope, client: Client, clock: ClockRef, component: &str, host: &str) -> Self {
        let (queue, notes) = mpsc::channel(QUEUE_NOTES_MAX);
        let writer = Writer { client, clock, correlator: Mutex::default() };
        scope.supervise_to_end("events", (writer, notes, scope.clone()), |(writer, notes, scope)| {
            Box::pin(writer.run(notes, scope))
        });
        Self { queue, source: Arc::new(Source { component: component.into(), host: host.into() }) }
    }

    /// A recorder for another component, with the same queue.
    pub fn reporting_as(&self, component: &str) -> Self {
        let source = Source { component: component.into(), host: self.source.host.clone() };
        Self { queue: self.queue.clone(), source: Arc::new(source) }
    }

    pub fn record(&self, note: ObjectEvent) {
        if let Err(mpsc::error::TrySendError::Full((_, note))) = self.queue.try_send((self.source.clone(), note)) {
            tracing::debug!(reason = note.reason, object = note.regarding.name, "event dropped: the queue is full");
        }
    }
}

struct Writer {
    client: Client,
    clock: ClockRef,
    correlator: Mutex<Correlator>,
}

impl Writer {
    async fn run(&self, notes: &mut mpsc::Receiver<Queued>, scope: &Scope) {
        let writing = async {
            loop {
                let mut batch = Vec::new();
                if notes.recv_many(&mut batch, BATCH_NOTES_MAX).await == 0 {
                    return;
                }
                // Concurrent writes share an fsync. One at a time, a slow disk lets the queue overflow.
                join_all(by_object(batch).into_iter().map(|notes| self.write_in_order(notes))).await;
            }
        };
        let flush_limit = async {
            scope.stopping().await;
            tokio::time::sleep(FLUSH_LIMIT).await;
        };
        tokio::select! {
            () = writing => (),
            () = flush_limit => (),
        }
    }

    async fn write_in_order(&self, notes: Vec<Queued>) {
        for (source, note) in notes {
            self.write(&source, note).await;
        }
    }

    async fn write(&self, source: &Source, note: ObjectEvent) {
        let now = Timestamp::from_nanos(self.clock.wall_nanos());
        let verdict = self.correlator().correlate(&source.component, &note, now);
        let (id, message) = match verdict {
            Correlation::Drop => return,
            Correlation::New { id, message } => (id, message),
            Correlation::Again { id, event_name, count, message } => {
                let key = EVENT.key(namespace_of(&note), &event_name);
                let body = again(&note, count, &message, now);
                match self.client.patch(&EVENT, &key, "", PatchKind::Merge, &body).await {
                    Ok(_) => return,
                    Err(status) if status.is(Reason::NotFound) => {
                        self.correlator().forget(&id);
                        (id, message)
                    }
                    Err(status) => return tracing::debug!(%status, "cannot update an event"),
                }
            }
        };
        let name = event_name(&note.regarding.name, now);
        match self.client.create(&EVENT, first(source, &note, &name, &message, now)).await {
            Ok(_) => self.correlator().written(id, &name, now),
            // Fails while the namespace is being deleted.
            Err(status) => tracing::debug!(%status, "cannot create an event"),
        }
    }

    fn correlator(&self) -> MutexGuard<'_, Correlator> {
        self.correlator.lock()
    }
}

/// Groups the events whose order matters: a repetition updates the first, and events are named after their object.
fn by_object(batch: Vec<Queued>) -> Vec<Vec<Queued>> {
    let mut groups: Vec<Vec<Queued>> = Vec::new();
    for (source, note) in batch {
        let is_about_same = |(_, other): &Queued| {
            other.regarding.name == note.regarding.name && namespace_of(other) == namespace_of(&note)
        };
        match groups.iter_mut().find(|group| group.first().is_some_and(is_about_same)) {
            Some(group) => group.push((source, note)),
            None => groups.push(vec![(source, note)]),
        }
    }
    groups
}

/// A valid name also for an object whose own name has the greatest length.
fn event_name(object: &str, now: Timestamp) -> String {
    const NAME_LEN_MAX: usize = 253;

    let suffix = format!(".{:x}", now.as_nanos());
    let start = &object[..object.floor_char_boundary(NAME_LEN_MAX - suffix.len())];
    format!("{}{suffix}", start.trim_end_matches(['.', '-']))
}

fn namespace_of(note: &ObjectEvent) -> &str {
    if note.regarding.namespace.is_empty() { "default" } else { &note.regarding.namespace }
}

fn first(source: &Source, note: &ObjectEvent, name: &str, message: &str, now: Timestamp) -> Tree {
    let mut event = json!({
        "metadata": {"name": name, "namespace": namespace_of(note)},
        "involvedObject": note.regarding.to_tree(),
        "reason": note.reason,
        "message": message,
        "type": format!("{:?}", note.kind),
        "reportingComponent": source.component,
    });
    match note.action {
        Some(action) => {
            event.set("eventTime", now.micros());
            event.set("action", action);
            event.set("reportingInstance", format!("{}-{}", source.component, source.host));
        }
        None => {
            event.set("firstTimestamp", now);
            event.set("lastTimestamp", now);
            event.set("count", 1);
            event.set("source.component", source.component.as_str());
            event.set("reportingInstance", source.host.as_str());
            if !source.host.is_empty() {
                event.set("source.host", source.host.as_str());
            }
        }
    }
    if !note.annotations.is_empty() {
        event.set("metadata.annotations", json!({}));
    }
    for (key, value) in &note.annotations {
        event["metadata"]["annotations"][(*key).to_owned()] = value.into();
    }
    if let Some(related) = &note.related {
        event.set("related", related.to_tree());
    }
    event
}

fn again(note: &ObjectEvent, count: u64, message: &str, now: Timestamp) -> Tree {
    match note.action {
        Some(_) => json!({"series": {"count": count, "lastObservedTime": now.micros()}}),
        None => json!({"count": count, "lastTimestamp": now, "message": message}),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_events_of_one_object_wait_for_each_other() {
        let source = Arc::new(Source { component: "kubelet".into(), host: "n1".into() });
        let batch = [("a", "Pulled"), ("b", "Killing"), ("a", "Created")].map(|(name, reason)| {
            let regarding = Reference { name: name.into(), ..Reference::default() };
            (source.clone(), ObjectEvent::warning(regarding, reason, ""))
        });

        let groups = by_object(batch.into());
        let reasons: Vec<Vec<_>> =
            groups.iter().map(|group| group.iter().map(|(_, note)| &*note.reason).collect()).collect();
        assert_eq!(reasons, [vec!["Pulled", "Created"], vec!["Killing"]]);
    }

    #[test]
    fn the_name_of_an_event_is_valid_for_the_longest_name_of_an_object() {
        assert_eq!(event_name("web", Timestamp::UNIX_EPOCH), "web.0");
        let long = format!("{}-bc", "a".repeat(250));
        assert_eq!(event_name(&long, Timestamp::UNIX_EPOCH), format!("{}.0", "a".repeat(250)));
    }

    #[test]
    fn an_event_is_created_with_its_annotations() {
        let source = Source { component: "kubelet".into(), host: "n1".into() };
        let annotations = vec![("starved_resource", "memory".to_owned())];
        let note = ObjectEvent { annotations, ..ObjectEvent::warning(Reference::default(), "Evicted", "") };
        let event = first(&source, &note, "e", "", Timestamp::UNIX_EPOCH);
        assert_eq!(event.text("metadata.annotations.starved_resource"), "memory");
    }
}
