//! Plans: the API operations that a reconciler requests.

use std::any::Any;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::attempts::Attempts;
use super::purge::{Leftovers, Purge};
use super::{Servers, Settings};
use skiff_client::{DeleteOptions, EventType, ObjectEvent, ObjectView, Propagation};
use skiff_object::view::Reference;
use skiff_object::{Key, Kind, ObjectRef, PatchKind, Reason, Revision, Timestamp, Tree, TreePath, View};

/// Steps in execution order.
///
/// Adjacent deletes, and adjacent creates of one kind, run concurrently. The first failed write aborts the plan, except
/// for its status updates and what follows a [`Step::Resume`]; a failed check of the cache aborts those too. The key is
/// retried with backoff, and the next reconcile sees the error in [`Plan::failure`].
#[derive(Default)]
pub struct Plan {
    pub steps: Vec<Step>,
    pub again_after: Option<Duration>,
    /// As the last plan for this key left them.
    pub attempts: Attempts,
    pub(crate) memo: Option<Memo>,
    /// The start of the controllers, or the end of the last gap in their time.
    pub(crate) observing_since: Option<Timestamp>,
    /// The monotonic clock, read after the snapshot was taken.
    pub(crate) elapsed: Duration,
    pub(crate) failover: crate::node::failover::Setting,
    servers: Servers,
    settings: Arc<Settings>,
    failure: Option<Failure>,
}

/// What a reconciler has computed and need not compute again.
pub(crate) type Memo = Box<dyn Any + Send + Sync>;

pub enum Step {
    Create {
        kind: Kind,
        object: Tree,
        step_events: Option<StepEvents>,
    },
    /// Replaces the object if its `resourceVersion` still matches.
    Update {
        kind: Kind,
        object: Tree,
    },
    /// As `Update`, for the status alone.
    Status {
        kind: Kind,
        object: Tree,
    },
    Patch {
        kind: Kind,
        key: Key,
        subresource: &'static str,
        patch: PatchKind,
        body: Tree,
        step_events: Option<StepEvents>,
    },
    Apply {
        kind: Kind,
        object: Tree,
        manager: &'static str,
    },
    Delete {
        kind: Kind,
        key: Key,
        options: DeleteOptions,
        step_events: Option<StepEvents>,
    },
    /// Deletes a dependent, unless its owners or finalizers on the API server differ from those of `seen`.
    Collect {
        kind: Kind,
        seen: ObjectRef,
        propagation: Propagation,
    },
    /// Aborts the plan if the API server has one of these objects (with that UID, or any if it is empty). The cache may
    /// lack very new objects.
    EndIfAny(Vec<(Kind, Key, String)>),
    /// Aborts the plan unless the API server has this object, and it is not being deleted.
    EndUnlessAlive {
        kind: Kind,
        key: Key,
        uid: String,
    },
    /// The plan goes on here if only creates, deletes, posts and patches of a status have failed.
    Resume,
    /// Aborts the plan if the API server has an object in the namespace, written no later than `until`, that is missing
    /// from `seen` or differs. One resource's cache may lag behind another's.
    AbortIfCacheStale {
        kind: Kind,
        namespace: String,
        until: Revision,
        seen: HashMap<Key, Revision>,
    },
    /// Deletes many objects of a namespace.
    Purge(Purge),
    /// Replaces a subresource, such as `finalize`.
    Put {
        kind: Kind,
        subresource: &'static str,
        object: Tree,
    },
    /// Posts to a subresource, such as `eviction`.
    Post {
        kind: Kind,
        key: Key,
        subresource: &'static str,
        body: Tree,
    },
    /// Executes the first step whose SubjectAccessReview is allowed.
    FirstAllowed(Vec<(Tree, Box<Step>)>),
    Note(ObjectEvent),
}

/// The events for a step's success and failure. `{}` stands for the object's name or the error.
#[derive(Clone)]
pub struct StepEvents {
    pub regarding: Reference,
    pub done: Option<(&'static str, String)>,
    pub failed: Option<(&'static str, String)>,
}

impl StepEvents {
    /// Success and failure events, both recorded on `owner`.
    pub(crate) fn both<V: View>(
        owner: &ObjectView<V>,
        done: (&'static str, impl Into<String>),
        failed: (&'static str, impl Into<String>),
    ) -> Self {
        let (done, failed) = (Some((done.0, done.1.into())), Some((failed.0, failed.1.into())));
        Self { regarding: reference(owner), done, failed }
    }

    /// The events of a pod's creation.
    pub(crate) fn pod_created<V: View>(owner: &ObjectView<V>) -> Self {
        Self::both(owner, ("SuccessfulCreate", "Created pod: {}"), ("FailedCreate", "Error creating: {}"))
    }

    /// The events of a pod's deletion.
    pub(crate) fn pod_deleted<V: View>(owner: &ObjectView<V>) -> Self {
        Self::both(owner, ("SuccessfulDelete", "Deleted pod: {}"), ("FailedDelete", "Error deleting: {}"))
    }
}

/// The [`Failure::verb`] of a [`Step::Status`].
pub(crate) const STATUS_VERB: &str = "update status of";

/// Why the last attempt ended early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// `create`, `delete`, …
    pub verb: &'static str,
    pub reason: Reason,
    pub message: String,
    /// Set by a [`Step::Purge`].
    pub leftovers: Option<Arc<Leftovers>>,
}

impl Failure {
    pub fn new(verb: &'static str, reason: Reason, message: impl Into<String>) -> Self {
        Self { verb, reason, message: message.into(), leftovers: None }
    }
}

impl Plan {
    pub fn new(settings: Arc<Settings>, failure: Option<Failure>) -> Self {
        Self { observing_since: settings.started_at, settings, failure, ..Self::default() }
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// A change wakes no controller.
    pub fn servers(&self) -> &Servers {
        &self.servers
    }

    /// Makes this a plan for a time at which the servers are in this state.
    pub fn with_servers(self, servers: Servers) -> Self {
        Self { servers, ..self }
    }

    /// Why the last attempt at this key ended early, if it did.
    pub fn failure(&self) -> Option<&Failure> {
        self.failure.as_ref()
    }

    /// What the last plan for this key kept. It can be lost at any time, which may only cost work or change a wait.
    pub(crate) fn take_memo<T: Any + Default>(&mut self) -> T {
        self.memo.take().and_then(|memo| memo.downcast().ok()).map(|memo: Box<T>| *memo).unwrap_or_default()
    }

    /// Passes `memo` to the next plan for this key.
    pub(crate) fn keep_memo(&mut self, memo: impl Any + Send + Sync) {
        self.memo = Some(Box::new(memo));
    }

    pub fn create(&mut self, kind: &Kind, object: Tree) {
        self.steps.push(Step::Create { kind: kind.clone(), object, step_events: None });
    }

    pub(crate) fn create_with_events(&mut self, kind: &Kind, object: Tree, step_events: StepEvents) {
        self.steps.push(Step::Create { kind: kind.clone(), object, step_events: Some(step_events) });
    }

    /// Updates the object with `change`, unless that changes nothing.
    pub fn update<V: View>(&mut self, seen: &ObjectView<V>, change: impl FnOnce(&mut Tree)) {
        let old = seen.object().tree();
        let mut object = old.clone();
        change(&mut object);
        if object != old {
            self.steps.push(Step::Update { kind: kind_of::<V>().clone(), object });
        }
    }

    /// Sets the object's status, unless it is unchanged.
    pub fn status<V: View>(&mut self, seen: &ObjectView<V>, status: Tree) {
        self.update_status(seen, |object| {
            if object.get("status").unwrap_or(&Tree::Null) != &status {
                object.set("status", status);
            }
        });
    }

    /// Updates the status with `change`, unless that changes nothing. Includes annotations where the API allows it.
    pub fn update_status<V: View>(&mut self, seen: &ObjectView<V>, change: impl FnOnce(&mut Tree)) {
        let old = seen.object().tree();
        let mut object = old.clone();
        change(&mut object);
        if object != old {
            self.steps.push(Step::Status { kind: kind_of::<V>().clone(), object });
        }
    }

    /// Applies `object` with server-side apply as `manager`.
    pub fn apply(&mut self, kind: &Kind, object: Tree, manager: &'static str) {
        self.steps.push(Step::Apply { kind: kind.clone(), object, manager });
    }

    pub fn patch(&mut self, kind: &Kind, key: &Key, patch: PatchKind, body: Tree) {
        let (kind, key) = (kind.clone(), key.clone());
        self.steps.push(Step::Patch { kind, key, subresource: "", patch, body, step_events: None });
    }

    pub(crate) fn patch_status(&mut self, kind: &Kind, key: &Key, patch: PatchKind, body: Tree) {
        let (kind, key) = (kind.clone(), key.clone());
        self.steps.push(Step::Patch { kind, key, subresource: "status", patch, body, step_events: None });
    }

    /// Deletes the object with this UID, using the default options.
    pub fn delete<V: View>(&mut self, seen: &ObjectView<V>, step_events: Option<StepEvents>) {
        self.delete_with::<V>(seen, DeleteOptions::of_uid(seen.uid()), step_events);
    }

    pub fn delete_with<V: View>(
        &mut self,
        seen: &ObjectView<V>,
        options: DeleteOptions,
        step_events: Option<StepEvents>,
    ) {
        let kind = kind_of::<V>().clone();
        self.steps.push(Step::Delete { kind, key: seen.key().clone(), options, step_events });
    }

    /// Aborts the plan if the API server has any object of `kind` in `namespace`.
    pub(crate) fn confirm_none(&mut self, kind: &Kind, namespace: &str) {
        self.steps.push(Step::AbortIfCacheStale {
            kind: kind.clone(),
            namespace: namespace.into(),
            until: Revision(u64::MAX),
            seen: HashMap::new(),
        });
    }

    /// Makes the following steps independent of the creates and deletes so far. A quota or a webhook can refuse those
    /// for ever, and what follows may be what frees the quota.
    pub(crate) fn resume(&mut self) {
        if self.steps.iter().any(|step| matches!(step, Step::Create { .. } | Step::Delete { .. })) {
            self.steps.push(Step::Resume);
        }
    }

    pub fn note(&mut self, note: ObjectEvent) {
        self.steps.push(Step::Note(note));
    }

    pub fn event<V: View>(&mut self, seen: &ObjectView<V>, kind: EventType, reason: &str, message: impl Into<String>) {
        self.note(ObjectEvent::new(reference(seen), kind, reason, message));
    }

    /// Requeues the key after `delay` even if nothing changes. The shortest delay wins.
    pub fn again_after(&mut self, delay: Duration) {
        self.again_after = Some(self.again_after.map_or(delay, |earlier| earlier.min(delay)));
    }
}

/// The built-in kind that a view reads.
pub(crate) fn kind_of<V: View>() -> &'static Kind {
    Kind::built_in(V::RESOURCE).expect("every view reads a built-in resource; a test checks it")
}

/// A reference to an object, as its events carry it.
pub fn reference<V: View>(seen: &ObjectView<V>) -> Reference {
    Reference::to(kind_of::<V>(), seen.object())
}
