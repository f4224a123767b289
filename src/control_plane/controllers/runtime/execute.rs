//! Executes the steps of a plan.

use std::collections::HashMap;

use futures_util::StreamExt;

use super::plan::{Failure, STATUS_VERB, Step, StepEvents};
use super::purge;
use skiff_client::{Client, DeleteOptions, EventRecorder, ObjectEvent, Propagation};
use skiff_object::{GroupResource, Key, Kind, ObjectRef, Options, Reason, Revision, Status};

const PARALLEL_STEPS_MAX: usize = 64;
const COLLECT_ATTEMPTS_MAX: usize = 16;

/// A write that the cache must observe before the key is reconciled again.
pub(super) enum Expectation {
    Written(GroupResource, Revision),
    Deleted(Key, String),
}

/// The result of executing a plan.
#[derive(Default)]
pub(super) struct Outcome {
    pub held: Vec<Expectation>,
    pub failure: Option<Failure>,
}

/// How much of the remaining plan is skipped.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Skip {
    Nothing,
    UntilResume,
    AllButStatuses,
}

pub(super) async fn execute(client: &Client, recorder: &EventRecorder, steps: Vec<Step>) -> Outcome {
    let mut outcome = Outcome::default();
    let mut skip = Skip::Nothing;
    let mut steps = steps.into_iter().peekable();
    // Slow start: if a quota rejects one create, it will reject all of them.
    let mut creates_at_once: usize = 1;
    while let Some(step) = steps.next() {
        let is_guard = matches!(step, Step::EndIfAny(_) | Step::EndUnlessAlive { .. } | Step::AbortIfCacheStale { .. });
        if skip != Skip::Nothing {
            match step {
                Step::Status { .. } => (),
                Step::Resume if skip == Skip::UntilResume => skip = Skip::Nothing,
                _ if is_guard => break,
                _ => continue,
            }
        }

        let (at_once, skip_on_failure) = match step {
            Step::Create { .. } => (creates_at_once, Skip::UntilResume),
            Step::Delete { .. } | Step::Collect { .. } => (usize::MAX, Skip::UntilResume),
            Step::Patch { subresource: "status", .. } | Step::Post { .. } => (1, Skip::UntilResume),
            _ => (1, Skip::AllButStatuses),
        };
        let mut batch = vec![step];
        while batch.len() < at_once {
            match steps.next_if(|next| may_run_together(&batch[0], next)) {
                Some(next) => batch.push(next),
                None => break,
            }
        }
        if matches!(batch[0], Step::Create { .. }) {
            creates_at_once = batch.len() * 2;
        }

        let mut taken = futures_util::stream::iter(batch.into_iter().map(|step| take(client, recorder, step)))
            .buffer_unordered(PARALLEL_STEPS_MAX);
        while let Some(result) = taken.next().await {
            match result {
                Ok(held) => outcome.held.extend(held),
                Err(failure) => {
                    outcome.failure = outcome.failure.or(Some(failure));
                    skip = skip.max(skip_on_failure);
                }
            }
        }

        // What follows was planned from a stale cache, so its status is wrong too.
        if is_guard && skip != Skip::Nothing {
            break;
        }
    }
    outcome
}

/// An object of another kind may need the earlier one, as a pod needs its claim.
fn may_run_together(first: &Step, next: &Step) -> bool {
    match (first, next) {
        (Step::Create { kind, .. }, Step::Create { kind: next_kind, .. }) => kind == next_kind,
        (Step::Delete { .. }, Step::Delete { .. }) | (Step::Collect { .. }, Step::Collect { .. }) => true,
        _ => false,
    }
}

async fn take(client: &Client, recorder: &EventRecorder, step: Step) -> Result<Option<Expectation>, Failure> {
    match step {
        Step::Create { kind, object, step_events } => {
            let result = client.create(&kind, object).await;
            match result {
                // The namespace is terminating, so the object is not needed.
                Err(status) if is_ending(&status) => Ok(None),
                result => finish("create", recorder, step_events, &kind, result),
            }
        }
        Step::Update { kind, object } => finish("update", recorder, None, &kind, client.update(&kind, object).await),
        Step::Status { kind, object } => {
            finish(STATUS_VERB, recorder, None, &kind, client.update_status(&kind, object).await)
        }
        Step::Patch { kind, key, subresource, patch, body, step_events } => {
            let result = client.patch(&kind, &key, subresource, patch, &body).await;
            match result {
                // The object is gone, so there is nothing to update.
                Err(status) if status.is(Reason::NotFound) => Ok(None),
                result => finish("patch", recorder, step_events, &kind, result),
            }
        }
        Step::Apply { kind, object, manager } => {
            finish("apply", recorder, None, &kind, client.apply(&kind, object, manager, true).await)
        }
        Step::EndIfAny(objects) => {
            for (kind, key, uid) in &objects {
                let found = find_confirmed(client, kind, key).await.map_err(|status| failure("get", &status))?;
                if found.is_some_and(|object| uid.is_empty() || object.meta().uid() == *uid) {
                    let message = format!("{key} exists but is not in the cache yet");
                    return Err(Failure::new("check", Reason::Conflict, message));
                }
            }
            Ok(None)
        }
        Step::EndUnlessAlive { kind, key, uid } => {
            let found = client.find(&kind, key.namespace(), key.name()).await;
            match found.map_err(|status| failure("get", &status))? {
                Some(object) if object.meta().uid() == uid && !object.meta().is_deleting() => Ok(None),
                _ => Err(Failure::new("check", Reason::Conflict, format!("{key} has just been deleted"))),
            }
        }
        Step::Resume => Ok(None),
        Step::AbortIfCacheStale { kind, namespace, until, seen } => {
            match client.list(&kind, &namespace, Options::default()).await {
                Ok(list) => match list.items.iter().find(|object| is_missed(object, until, &seen)) {
                    Some(object) => {
                        let message = format!("the cached {} is stale", object.key());
                        Err(Failure::new("check", Reason::Conflict, message))
                    }
                    None => Ok(None),
                },
                Err(status) if status.is(Reason::NotFound) => Ok(None), // not served any more
                Err(status) => Err(failure("list", &status)),
            }
        }
        Step::Delete { kind, key, options, step_events } => {
            let uid = options.uid.clone().unwrap_or_default();
            match client.delete(&kind, &key, &options).await {
                // The object has changed since the plan was made, perhaps in a way that triggers nothing.
                Err(status) if status.is(Reason::Conflict) && options.resource_version.is_some() => {
                    Err(failure("delete", &status))
                }
                // The object is already deleted or replaced.
                Err(status) if matches!(status.reason, Reason::NotFound | Reason::Conflict) => {
                    Ok(Some(Expectation::Deleted(key, uid)))
                }
                Ok(None) => {
                    record_event(recorder, step_events.as_ref(), Ok(key.name()));
                    Ok(Some(Expectation::Deleted(key, uid)))
                }
                Ok(Some(left)) => finish("delete", recorder, step_events, &kind, Ok(left)),
                Err(status) => finish("delete", recorder, step_events, &kind, Err(status)),
            }
        }
        Step::Collect { kind, seen, propagation } => collect(client, recorder, &kind, seen, propagation).await,
        Step::Purge(purge) => purge::run(client, &purge).await.map(|()| None),
        Step::Put { kind, subresource, object } => match client.put(&kind, subresource, object).await {
            Err(status) if status.is(Reason::NotFound) => Ok(None),
            result => finish("update", recorder, None, &kind, result),
        },
        Step::Post { kind, key, subresource, body } => match client.post(&kind, &key, subresource, body).await {
            Ok(_) => Ok(None),
            Err(status) if status.is(Reason::NotFound) => Ok(None),
            Err(status) => Err(failure("post to", &status)),
        },
        Step::FirstAllowed(choices) => {
            for (review, step) in choices {
                let allowed = client.review_access(review).await.map_err(|status| failure("review", &status))?;
                if allowed {
                    return Box::pin(take(client, recorder, *step)).await;
                }
            }
            Ok(None)
        }
        Step::Note(note) => {
            recorder.record(note);
            Ok(None)
        }
    }
}

/// Deletes a dependent at a revision whose owners and finalizers are those of `seen`.
///
/// An object that is written all the time never has the revision of the plan, so a conflict is retried with the latest.
/// Without any revision, the deletion could hit an object that was just adopted.
async fn collect(
    client: &Client,
    recorder: &EventRecorder,
    kind: &Kind,
    mut seen: ObjectRef,
    propagation: Propagation,
) -> Result<Option<Expectation>, Failure> {
    let mut attempt = 1;
    loop {
        let options = DeleteOptions {
            propagation: Some(propagation),
            resource_version: Some(seen.revision().to_string()),
            ..DeleteOptions::of_uid(seen.meta().uid())
        };
        let deletion = Step::Delete { kind: kind.clone(), key: seen.key().clone(), options, step_events: None };
        let result = Box::pin(take(client, recorder, deletion)).await;
        let has_changed = result.as_ref().is_err_and(|failure| failure.reason == Reason::Conflict);
        if !has_changed || attempt == COLLECT_ATTEMPTS_MAX {
            return result;
        }

        let found = client.find(kind, seen.key().namespace(), seen.key().name()).await;
        match found.map_err(|status| failure("get", &status))? {
            Some(current) if keeps_ownership(&seen, &current) => seen = current,
            _ => return result,
        }
        attempt += 1;
    }
}

/// Whether `current` is as `seen` in all that decides about its collection.
fn keeps_ownership(seen: &ObjectRef, current: &ObjectRef) -> bool {
    let before = seen.meta();
    let after = current.meta();
    after.uid() == before.uid()
        && !after.is_deleting()
        && after.owner_references == before.owner_references
        && after.finalizers == before.finalizers
}

/// As [`Client::find`], but fails if the answer says nothing about the object.
async fn find_confirmed(client: &Client, kind: &Kind, key: &Key) -> Result<Option<ObjectRef>, Status> {
    let status = match client.get(kind, key.namespace(), key.name()).await {
        Err(status) if status.is(Reason::NotFound) => status,
        result => return result.map(Some),
    };

    // A 404 without a name means that the kind is not served. Its objects can even outlast their definition.
    let names_object = status.details.as_ref().is_some_and(|details| !details.name.is_empty());
    if kind.is_custom() && !names_object {
        return Err(Status::new(Reason::Conflict, format!("{} is not served", kind.resource())));
    }
    Ok(None)
}

fn is_missed(object: &ObjectRef, until: Revision, seen: &HashMap<Key, Revision>) -> bool {
    object.revision() <= until && seen.get(object.key()) != Some(&object.revision())
}

fn finish(
    verb: &'static str,
    recorder: &EventRecorder,
    step_events: Option<StepEvents>,
    kind: &Kind,
    result: Result<ObjectRef, Status>,
) -> Result<Option<Expectation>, Failure> {
    match result {
        Ok(object) => {
            record_event(recorder, step_events.as_ref(), Ok(object.key().name()));
            Ok(Some(Expectation::Written(kind.resource(), object.revision())))
        }
        Err(status) => {
            record_event(recorder, step_events.as_ref(), Err(&status));
            Err(failure(verb, &status))
        }
    }
}

fn record_event(recorder: &EventRecorder, step_events: Option<&StepEvents>, result: Result<&str, &Status>) {
    let Some(step_events) = step_events else { return };
    let regarding = step_events.regarding.clone();
    match (result, &step_events.done, &step_events.failed) {
        (Ok(name), Some((reason, text)), _) => {
            recorder.record(ObjectEvent::normal(regarding, reason, text.replace("{}", name)));
        }
        (Err(status), _, Some((reason, text))) => {
            recorder.record(ObjectEvent::warning(regarding, reason, text.replace("{}", &status.message)));
        }
        _ => (),
    }
}

/// Whether a create failed only because its namespace is terminating.
fn is_ending(status: &Status) -> bool {
    let causes = status.details.as_ref().map(|details| details.causes.as_slice()).unwrap_or_default();
    causes.iter().any(|cause| cause.reason == "NamespaceTerminating")
}

fn failure(verb: &'static str, status: &Status) -> Failure {
    Failure::new(verb, status.reason, status.message.clone())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::future::BoxFuture;
    use parking_lot::Mutex;

    use super::*;
    use skiff_base::clock::ManualClock;
    use skiff_base::service::Scope;
    use skiff_client::{Backend, WatchStream};
    use skiff_object::Object;
    use skiff_object::kind::{PERSISTENT_VOLUME_CLAIM, POD};
    use skiff_object::tree::json;
    use skiff_object::{Answer, Call, Reply, User, Verb};

    /// Notes the verb of each call. Answers with the pod `a`, whose UID is `u`, unless the verb is `refused`.
    struct Server {
        verbs: Mutex<Vec<Verb>>,
        refused: Verb,
    }

    impl Backend for Server {
        fn call(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>> {
            self.verbs.lock().push(call.verb);
            let pod = Object::new(POD.key("default", "a"), Revision(1), r#"{"metadata":{"uid":"u"}}"#.into());
            let found = Answer { reply: Reply::Object { object: pod, created: false }, warnings: Vec::new() };
            let answer = if call.verb == self.refused { Err(Status::internal("down")) } else { Ok(found) };
            Box::pin(async { answer })
        }

        fn watch(&self, _: Call) -> BoxFuture<'_, Result<WatchStream, Status>> {
            unreachable!()
        }
    }

    async fn verbs(refused: Verb, steps: Vec<Step>) -> Vec<Verb> {
        let backend = Arc::new(Server { verbs: Mutex::default(), refused });
        let client = Client::new(backend.clone(), Arc::new(User::default()), "test");
        let recorder =
            EventRecorder::start(&Scope::root("test"), client.clone(), ManualClock::starting_at(0), "test", "");
        execute(&client, &recorder, steps).await;
        backend.verbs.lock().clone()
    }

    /// Gives these answers in turn.
    struct Script(Mutex<Vec<Result<ObjectRef, Status>>>);

    impl Backend for Script {
        fn call(&self, _: Call) -> BoxFuture<'_, Result<Answer, Status>> {
            let next = self.0.lock().remove(0);
            let answer =
                next.map(|object| Answer { reply: Reply::Object { object, created: false }, warnings: Vec::new() });
            Box::pin(async { answer })
        }

        fn watch(&self, _: Call) -> BoxFuture<'_, Result<WatchStream, Status>> {
            unreachable!()
        }
    }

    /// Whether `step` succeeds. It must ask for all of the answers.
    async fn succeeds(step: Step, answers: Vec<Result<ObjectRef, Status>>) -> bool {
        let backend = Arc::new(Script(Mutex::new(answers)));
        let client = Client::new(backend.clone(), Arc::new(User::default()), "test");
        let recorder =
            EventRecorder::start(&Scope::root("test"), client.clone(), ManualClock::starting_at(0), "test", "");
        let outcome = execute(&client, &recorder, vec![step]).await;
        assert!(backend.0.lock().is_empty());
        outcome.failure.is_none()
    }

    fn object() -> skiff_object::Tree {
        json!({"metadata": {"namespace": "default", "name": "a"}})
    }

    fn create(kind: &Kind) -> Step {
        Step::Create { kind: kind.clone(), object: object(), step_events: None }
    }

    fn update() -> Step {
        Step::Update { kind: POD.clone(), object: object() }
    }

    fn status() -> Step {
        Step::Status { kind: POD.clone(), object: object() }
    }

    #[tokio::test]
    async fn a_status_is_written_after_a_failed_write_but_not_after_a_failed_check() {
        assert_eq!(verbs(Verb::Update, vec![update(), status()]).await, [Verb::Update, Verb::Update]);

        let check = Step::EndIfAny(vec![(POD.clone(), POD.key("default", "b"), String::new())]);
        assert_eq!(verbs(Verb::Get, vec![check, status()]).await, [Verb::Get]);
    }

    #[tokio::test]
    async fn a_plan_resumes_after_a_failed_create_but_not_after_a_failed_update() {
        let steps = vec![create(&POD), create(&POD), Step::Resume, update()];
        assert_eq!(verbs(Verb::Create, steps).await, [Verb::Create, Verb::Update]);
        assert_eq!(verbs(Verb::Update, vec![update(), Step::Resume, create(&POD)]).await, [Verb::Update]);
    }

    #[tokio::test]
    async fn an_object_that_was_replaced_is_not_alive() {
        let check =
            |uid: &str| Step::EndUnlessAlive { kind: POD.clone(), key: POD.key("default", "a"), uid: uid.into() };
        assert_eq!(verbs(Verb::Delete, vec![check("u"), status()]).await, [Verb::Get, Verb::Update]);
        assert_eq!(verbs(Verb::Delete, vec![check("earlier"), status()]).await, [Verb::Get]);
    }

    #[test]
    fn a_pod_is_not_created_together_with_its_claim() {
        assert!(may_run_together(&create(&POD), &create(&POD)));
        assert!(!may_run_together(&create(&PERSISTENT_VOLUME_CLAIM), &create(&POD)));
    }

    #[test]
    fn a_stale_cache_is_detected_up_to_the_given_revision() {
        let pod = |name: &str, revision| Object::new(POD.key("default", name), Revision(revision), "{}".into());
        let seen = HashMap::from([(POD.key("default", "seen"), Revision(3))]);
        let is_missed = |pod: ObjectRef| is_missed(&pod, Revision(7), &seen);
        assert!(!is_missed(pod("seen", 3)));
        assert!(is_missed(pod("seen", 5)), "it was changed since");
        assert!(is_missed(pod("new", 7)));
        assert!(!is_missed(pod("new", 8)), "its writer also changed the quota, so the quota update conflicts");
    }

    #[tokio::test]
    async fn an_object_of_a_kind_that_is_not_served_is_not_confirmed_absent() {
        let kind = Kind::fixed("x.y", "v1", "Thing", "things", true);
        let check = || Step::EndIfAny(vec![(kind.clone(), kind.key("default", "t"), "u".into())]);
        assert!(succeeds(check(), vec![Err(Status::not_found(&kind.resource(), "t"))]).await);
        assert!(!succeeds(check(), vec![Err(Status::new(Reason::NotFound, "no such path"))]).await);
    }

    fn dependent(owner_uid: &str, revision: u64) -> ObjectRef {
        let text = json!({"metadata": {"uid": "u", "ownerReferences": [{"uid": owner_uid}]}}).to_string();
        Object::new(POD.key("default", "a"), Revision(revision), text.into())
    }

    #[tokio::test]
    async fn a_dependent_that_has_changed_is_collected_only_if_its_owners_have_not() {
        let collect =
            || Step::Collect { kind: POD.clone(), seen: dependent("gone", 1), propagation: Propagation::Background };
        let conflict = Status::new(Reason::Conflict, "changed");

        let written = vec![Err(conflict.clone()), Ok(dependent("gone", 2)), Ok(dependent("gone", 3))];
        assert!(succeeds(collect(), written).await);
        assert!(!succeeds(collect(), vec![Err(conflict.clone()), Ok(dependent("adopter", 2))]).await);

        let adopted_late =
            vec![Err(conflict.clone()), Ok(dependent("gone", 2)), Err(conflict), Ok(dependent("adopter", 3))];
        assert!(!succeeds(collect(), adopted_late).await);
    }

    #[tokio::test]
    async fn a_plan_resumes_after_a_refused_patch_of_a_status() {
        let mut plan = crate::runtime::Plan::default();
        plan.patch_status(&POD, &POD.key("default", "a"), skiff_object::PatchKind::Merge, object());
        plan.steps.extend([create(&POD), Step::Resume, update()]);
        assert_eq!(verbs(Verb::Patch, plan.steps).await, [Verb::Patch, Verb::Update]);
    }
}
