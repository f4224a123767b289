//! DELETE of an object or of a collection.
//!
//! An object with finalizers or a grace period only gets a deletion timestamp, and is removed when they are done. Other
//! objects are removed immediately.

use std::time::Duration;

use futures_util::{StreamExt, stream};

use crate::audit;
use crate::crd::{self, CustomView};
use crate::options;
use skiff_object::field::FieldErrors;
use skiff_object::status::Details;
use skiff_object::tree::{Tree, TreePath, json, to_tree};
use skiff_object::{Answer, Body, GroupResource, Key, List, ObjectRef, Reason, Reply, Status, Timestamp, Verb};
use skiff_security::node_password;
use skiff_store::{Command, Outcome, State};

pub(crate) use super::delete_options::DeleteOptions;
use super::resolved_request::{AdmittedAs, ResolvedRequest};
use super::{Api, deposed, stored};

const ATTEMPTS_MAX: usize = 64;
/// Maximum concurrent deletions in a collection.
const DELETIONS_AT_ONCE: usize = 64;
const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

/// Resources whose deletion returns the object instead of a Status.
const ANSWERED_WITH_OBJECT: &[&str] = &[
    "csidrivers.storage.k8s.io",
    "csinodes.storage.k8s.io",
    "deviceclasses.resource.k8s.io",
    "devicetaintrules.resource.k8s.io",
    "namespaces",
    "persistentvolumeclaims",
    "persistentvolumes",
    "pods",
    "podtemplates",
    "resourceclaims.resource.k8s.io",
    "resourceclaimtemplates.resource.k8s.io",
    "resourcepoolstatusrequests.resource.k8s.io",
    "resourcequotas",
    "resourceslices.resource.k8s.io",
    "serviceaccounts",
    "services",
    "storageclasses.storage.k8s.io",
    "volumeattachments.storage.k8s.io",
    "volumeattributesclasses.storage.k8s.io",
];

/// Resources that orphan their dependents by default.
const ORPHANING: &[&str] = &["jobs.batch", "replicationcontrollers"];

/// The only resource with graceful deletion.
const GRACEFUL: &str = "pods";
const NAMESPACES: &str = "namespaces";

const JOBS_WARNING: &str = "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove them or set propagationPolicy=Orphan to suppress this warning";

/// What a deletion does to the object.
enum Step {
    /// It is already terminating.
    Pending,
    /// Sets the deletion timestamp. Finalizers or the kubelet complete the deletion.
    Mark(Tree),
    /// Removes it and returns this state.
    Remove(Tree),
}

impl DeleteOptions {
    /// Reads the options in the body, or without a body those in the query.
    pub fn read(resolved: &ResolvedRequest, body: Option<Tree>) -> Result<Self, Status> {
        let query = &resolved.call.options;
        let mut options = Self { dry_run: query.dry_run, ..Self::default() };
        let mut dry_run: Vec<String> = Vec::new();
        match body {
            Some(body) => {
                options.grace_period_seconds = body.int("gracePeriodSeconds");
                let text = |path: &str| body.at(path).and_then(Tree::as_str).map(str::to_owned);
                options.uid = text("preconditions.uid");
                options.resource_version = text("preconditions.resourceVersion");
                options.orphan_dependents = body.flag("orphanDependents");
                options.propagation_policy = text("propagationPolicy");
                dry_run.extend(body.items("dryRun").iter().filter_map(Tree::as_str).map(str::to_owned));
            }
            None => {
                options.grace_period_seconds = query.other("gracePeriodSeconds").and_then(|text| text.parse().ok());
                options.orphan_dependents = query.other("orphanDependents").map(crate::request::truth);
                options.propagation_policy = query.other("propagationPolicy").map(str::to_owned);
                options.uid = query.other("uid").filter(|uid| !uid.is_empty()).map(str::to_owned);
                // For a collection it is the version of the list.
                if resolved.call.verb == Verb::Delete && !query.resource_version.is_empty() {
                    options.resource_version = Some(query.resource_version.clone());
                }
            }
        }
        options.dry_run |= !dry_run.is_empty();
        let mut errors = FieldErrors::default();
        if let Some(policy) = &options.propagation_policy {
            if options.orphan_dependents.is_some() {
                errors.invalid(
                    "propagationPolicy",
                    policy.as_str(),
                    "orphanDependents and deletionPropagation cannot be both set",
                );
            }
            if !matches!(policy.as_str(), "Foreground" | "Background" | "Orphan") {
                let supported = ["Foreground", "Background", "Orphan", "nil"];
                errors.not_supported("propagationPolicy", json!(policy), &supported);
            }
        }
        options::check_dry_run(&dry_run.iter().map(String::as_str).collect::<Vec<_>>(), &mut errors);
        if !errors.is_empty() {
            return Err(options::invalid("DeleteOptions", errors));
        }
        if options.grace_period_seconds.is_some_and(|seconds| seconds < 0) {
            options.grace_period_seconds = Some(1);
        }
        Ok(options)
    }

    /// Checks the client's preconditions.
    pub(crate) fn check_preconditions(&self, resolved: &ResolvedRequest, object: &ObjectRef) -> Result<(), Status> {
        let meta = object.meta();
        let conflict = |why: String| {
            let kind = GroupResource::new(&resolved.resource.group, &resolved.resource.kind);
            Err(Status::conflict(&kind, object.key().name(), why))
        };
        match (&self.uid, &self.resource_version) {
            (Some(uid), _) if uid != meta.uid() => conflict(format!(
                "the UID in the precondition ({uid}) does not match the UID in record ({}). The object might have been deleted and then recreated",
                meta.uid()
            )),
            (_, Some(version)) if *version != object.revision().to_string() => conflict(format!(
                "the ResourceVersion in the precondition ({version}) does not match the ResourceVersion in record ({}). The object might have been modified",
                object.revision()
            )),
            _ => Ok(()),
        }
    }

    /// The finalizers that implement the propagation policy.
    fn finalizers(&self, resource: &GroupResource, present: &[Tree]) -> Vec<Tree> {
        let has = |name: &str| present.iter().any(|finalizer| finalizer == name);
        let (orphan, foreground) = match (self.orphan_dependents, self.propagation_policy.as_deref()) {
            // The garbage collector ignores Events, so nothing would remove these finalizers.
            _ if matches!(resource.as_str(), "events" | "events.events.k8s.io") => (false, false),
            (Some(orphan), _) => (orphan, false),
            (None, Some(policy)) => (policy == "Orphan", policy == "Foreground"),
            (None, None) if has(ORPHAN) => (true, false),
            (None, None) if has(FOREGROUND) => (false, true),
            (None, None) => (ORPHANING.contains(&resource.as_str()), false),
        };
        if (has(ORPHAN), has(FOREGROUND)) == (orphan, foreground) {
            return present.to_vec();
        }
        let mut finalizers: Vec<Tree> =
            present.iter().filter(|finalizer| *finalizer != ORPHAN && *finalizer != FOREGROUND).cloned().collect();
        finalizers.extend(orphan.then(|| ORPHAN.into()));
        finalizers.extend(foreground.then(|| FOREGROUND.into()));
        finalizers
    }

    /// Whether `object` is terminating, and these options do not hasten that.
    pub(crate) fn leave_pending(&self, resource: &GroupResource, object: &Tree) -> bool {
        if !object.has("metadata.deletionTimestamp") {
            return false;
        }
        if resource.as_str() == NAMESPACES {
            return !object.items("spec.finalizers").is_empty();
        }
        let left = object.int("metadata.deletionGracePeriodSeconds").unwrap_or(0);
        left != 0 && self.grace_period_seconds.is_none_or(|period| period >= left)
    }

    /// The options as they take effect on `object`, which is what admission judges.
    fn in_effect(&self, resolved: &ResolvedRequest, object: &Tree) -> Self {
        let mut options = self.clone();
        if resolved.resource.name.as_str() == GRACEFUL && !object.has("metadata.deletionTimestamp") {
            let period = resolved.resource.rules.grace_period_seconds(object, self.grace_period_seconds);
            options.grace_period_seconds = Some(period);
        }
        options
    }

    fn warns_of_orphans(&self, resource: &GroupResource) -> bool {
        resource.as_str() == "jobs.batch" && self.orphan_dependents.is_none() && self.propagation_policy.is_none()
    }
}

impl Api {
    pub(crate) async fn delete(&self, mut resolved: ResolvedRequest) -> Result<Answer, Status> {
        let options = self.read_delete_options(&mut resolved)?;
        if options.warns_of_orphans(&resolved.resource.name) {
            resolved.warnings.push(JOBS_WARNING.into());
        }
        let name = resolved.name().to_owned();
        let deleted = self.delete_one(&mut resolved, &name, &options).await;
        resolved.answer(deleted.map(|(reply, is_gone)| match options.orphan_dependents {
            // Only with this deprecated option.
            Some(false) if !is_gone => Reply::Accepted(Box::new(reply)),
            _ => reply,
        }))
    }

    pub(crate) async fn delete_collection(&self, mut resolved: ResolvedRequest) -> Result<Answer, Status> {
        let options = self.read_delete_options(&mut resolved)?;
        self.catch_up("").await?; // a stale state would miss objects
        let mut list = self.select(&resolved)?;
        if resolved.resource.is_custom {
            list.items = CustomView::of(&resolved).selected(self, list.items).await?;
        }
        if options.warns_of_orphans(&resolved.resource.name) && !list.items.is_empty() {
            resolved.warnings.push(JOBS_WARNING.into());
        }
        // Delete concurrently, so that many deletions share one fsync.
        let mut warnings = Vec::new();
        let mut deletions = stream::iter(list.items.clone())
            .map(|object| {
                let (mut one, options) = (resolved.clone(), &options);
                one.call.target.namespace = object.key().namespace().to_owned();
                one.warnings.clear();
                async move { (self.delete_one(&mut one, object.key().name(), options).await, one.warnings) }
            })
            .buffer_unordered(DELETIONS_AT_ONCE);
        while let Some((deleted, more)) = deletions.next().await {
            warnings.extend(more);
            match deleted {
                Err(status) if !status.is(Reason::NotFound) => {
                    return Err(status.with_warnings(&[&resolved.warnings[..], &warnings].concat()));
                }
                _ => (),
            }
        }
        drop(deletions);
        resolved.warnings.extend(warnings);
        // The continue token tells a client that set a limit that objects remain.
        let items = List { remaining: None, ..list };
        Ok(Answer { reply: Reply::List(items), warnings: resolved.warnings })
    }

    fn read_delete_options(&self, resolved: &mut ResolvedRequest) -> Result<DeleteOptions, Status> {
        let mut body = match std::mem::take(&mut resolved.call.body) {
            Body::None => None,
            Body::Tree(tree) => Some(tree),
            Body::Bytes(_, bytes) if bytes.is_empty() => None,
            Body::Bytes(encoding, bytes) => Some(self.decode_delete_options(encoding, &bytes)?),
            Body::Patch(..) => None,
        };
        // The deletion that carries out an Eviction must not replace it in the audit log.
        if let Some(body) = body.as_mut().filter(|_| !matches!(resolved.admitted_as, AdmittedAs::Nothing)) {
            body.set_default("kind", "DeleteOptions");
            body.set_default("apiVersion", "meta.k8s.io/v1");
            audit::request(body);
        }
        let options = DeleteOptions::read(resolved, body)?;
        resolved.call.options.dry_run |= options.dry_run;
        Ok(options)
    }

    /// Deletes the object `name` in the call's namespace. Returns the reply and whether the object is gone.
    async fn delete_one(
        &self,
        resolved: &mut ResolvedRequest,
        name: &str,
        options: &DeleteOptions,
    ) -> Result<(Reply, bool), Status> {
        let key = resolved.key_of(name);
        let mut options = options.clone();
        for _ in 0..ATTEMPTS_MAX {
            let state = self.state();
            let not_found = || Status::not_found(&resolved.resource.name, name);
            let old = state.get(&key).cloned().ok_or_else(not_found)?;
            // These take their contents with them, so a retry must not hit a successor of the same name.
            if matches!(resolved.resource.name.as_str(), NAMESPACES | crd::DEFINITIONS) {
                options.uid.get_or_insert_with(|| old.meta().uid().to_owned());
            }

            let step = self.prepare_delete(resolved, &state, &old, &options).await?;
            let changes_nothing = matches!(step, Step::Pending) || resolved.is_dry_run();
            if changes_nothing && !self.is_still(&key, &old).await? {
                continue;
            }
            let (command, answer) = match step {
                Step::Pending => return Ok((deletion_answer(resolved, &old.tree()), false)),
                // Deleting a terminating object again is a no-op and must not notify watchers.
                Step::Mark(tree) if tree == old.tree() && !is_over(resolved, &old) => {
                    return Ok((Reply::Object { object: old, created: false }, false));
                }
                Step::Mark(tree) if resolved.is_dry_run() => return Ok((Reply::Tree { tree, created: false }, false)),
                Step::Remove(tree) if resolved.is_dry_run() => return Ok((deletion_answer(resolved, &tree), true)),
                Step::Mark(tree) => {
                    let payload = self.encode(&resolved.resource, &tree).await?;
                    (Command::update(key.clone(), old.revision(), payload), None)
                }
                Step::Remove(tree) => (self.delete_command(&old), Some(tree)),
            };
            match self.propose(command).await? {
                Outcome::Committed { objects, revision } => {
                    return Ok(match answer {
                        None => {
                            let object = stored(objects)?;
                            if is_over(resolved, &object) {
                                return Ok((self.remove_marked(resolved, object).await?, true));
                            }
                            (Reply::Object { object, created: false }, false)
                        }
                        Some(mut tree) => {
                            tree.set("metadata.resourceVersion", revision.to_string());
                            (deletion_answer(resolved, &tree), true)
                        }
                    });
                }
                Outcome::Failed { .. } => continue,
                Outcome::Deposed { .. } => return Err(deposed()),
            }
        }
        Err(Status::conflict(&resolved.resource.name, name, super::update::CONFLICT))
    }

    /// The command that removes `object` from the store.
    pub(super) fn delete_command(&self, object: &ObjectRef) -> Command {
        let mut command = Command::delete(object.key().clone(), object.revision());

        // A Node's password goes in the same write. A controller could miss the deletion if the kubelet registers again
        // at once, and the deleted machine would go on renewing its certificates.
        if object.key().resource() == "nodes" {
            let state = self.state();
            let names = node_password::secret_names(object.key().name());
            let secrets =
                names.iter().filter_map(|name| state.get(&Key::of("secrets", node_password::NAMESPACE, name)));
            command
                .writes
                .extend(secrets.flat_map(|secret| Command::delete(secret.key().clone(), secret.revision()).writes));
            if !self.store.is_external() {
                command.writes.extend(crate::departure::writes(&state, object.key().name()));
            }
        }

        // Hand-written Endpoints have no controller. They would receive the traffic of the next Service of that name.
        if object.key().resource() == "services" {
            let key = Key::of("endpoints", object.key().namespace(), object.key().name());
            if let Some(endpoints) = self.state().get(&key).filter(|found| found.meta().finalizers.is_empty()) {
                command.writes.extend(Command::delete(key.clone(), endpoints.revision()).writes);
            }
        }
        command
    }

    /// Removes an object that was just marked and has nothing to wait for.
    async fn remove_marked(&self, resolved: &ResolvedRequest, object: ObjectRef) -> Result<Reply, Status> {
        match self.propose(self.delete_command(&object)).await? {
            Outcome::Committed { .. } | Outcome::Failed { .. } => Ok(deletion_answer(resolved, &object.tree())),
            Outcome::Deposed { .. } => Err(deposed()),
        }
    }

    async fn prepare_delete(
        &self,
        resolved: &mut ResolvedRequest,
        state: &State,
        old: &ObjectRef,
        options: &DeleteOptions,
    ) -> Result<Step, Status> {
        options.check_preconditions(resolved, old)?;
        let mut tree = old.tree();
        let options = options.in_effect(resolved, &tree);
        self.admit_deletion(resolved, state, &tree, &options).await?;
        Ok(deletion_step(resolved, &mut tree, &options, self.now()))
    }
}

/// What `options` do to the object, as of now.
fn deletion_step(resolved: &ResolvedRequest, tree: &mut Tree, options: &DeleteOptions, now: Timestamp) -> Step {
    if options.leave_pending(&resolved.resource.name, tree) {
        return Step::Pending;
    }
    let was_deleting = tree.has("metadata.deletionTimestamp");
    match resolved.resource.name.as_str() {
        NAMESPACES if !was_deleting => return namespace_step(tree, options, now),
        crd::DEFINITIONS if !was_deleting => {
            crd::begin_deletion(tree, now);
            return Step::Mark(std::mem::take(tree));
        }
        _ => (),
    }

    let left = tree.int("metadata.deletionGracePeriodSeconds").unwrap_or(0);
    let graceful = match options.grace_period_seconds {
        Some(period) if was_deleting && left != 0 => {
            let (period, at) = shortened(tree, left, period, now);
            mark(tree, period, at);
            Some(period)
        }
        Some(period) if !was_deleting && resolved.resource.name.as_str() == GRACEFUL => {
            raise_generation(tree);
            mark(tree, period, now + Duration::from_secs(period.unsigned_abs()));
            Some(period)
        }
        _ => None,
    };

    let finalizers = options.finalizers(&resolved.resource.name, tree.items("metadata.finalizers"));
    let pending = !finalizers.is_empty();
    set_finalizers(tree, finalizers);
    match graceful {
        // Watchers see the deletion timestamp before the DELETED event.
        Some(_) => Step::Mark(std::mem::take(tree)),
        None if pending => {
            if !was_deleting {
                raise_generation(tree);
            }
            let at = Timestamp::parse(tree.text("metadata.deletionTimestamp")).filter(|at| *at < now).unwrap_or(now);
            mark(tree, 0, at);
            Step::Mark(std::mem::take(tree))
        }
        _ => Step::Remove(std::mem::take(tree)),
    }
}

/// Whether a terminating object can be removed.
fn is_over(resolved: &ResolvedRequest, object: &ObjectRef) -> bool {
    let meta = object.meta();
    resolved.resource.name.as_str() == GRACEFUL
        && meta.finalizers.is_empty()
        && meta.deletion_grace_period_seconds() == Some(0)
}

/// A namespace becomes Terminating and remains until it is empty.
fn namespace_step(tree: &mut Tree, options: &DeleteOptions, now: Timestamp) -> Step {
    tree.set("metadata.deletionTimestamp", now);
    tree.set("status.phase", "Terminating");

    let mut finalizers = options.finalizers(&GroupResource::new("", NAMESPACES), tree.items("metadata.finalizers"));
    // For namespaces only, the deprecated option asks for a deletion in the foreground.
    if options.orphan_dependents == Some(false) {
        finalizers.push(FOREGROUND.into());
    }
    set_finalizers(tree, finalizers);
    Step::Mark(std::mem::take(tree))
}

fn set_finalizers(tree: &mut Tree, finalizers: Vec<Tree>) {
    if finalizers.is_empty() {
        tree.unset("metadata.finalizers");
    } else {
        tree.set("metadata.finalizers", finalizers);
    }
}

/// The deadline of a shortened grace period, never in the past.
fn shortened(tree: &Tree, left: i64, period: i64, now: Timestamp) -> (i64, Timestamp) {
    let end = Timestamp::parse(tree.text("metadata.deletionTimestamp")).unwrap_or(now);
    let at = end - Duration::from_secs((left - period).max(0) as u64);
    match at < now {
        true => (period.min(1), now),
        false => (period, at),
    }
}

fn mark(tree: &mut Tree, period: i64, at: Timestamp) {
    tree.set("metadata.deletionTimestamp", at);
    tree.set("metadata.deletionGracePeriodSeconds", period);
}

fn raise_generation(tree: &mut Tree) {
    if let Some(generation) = tree.int("metadata.generation").filter(|generation| *generation > 0) {
        tree.set("metadata.generation", generation + 1);
    }
}

/// The reply for a deleted or terminating object.
fn deletion_answer(resolved: &ResolvedRequest, tree: &Tree) -> Reply {
    if ANSWERED_WITH_OBJECT.contains(&resolved.resource.name.as_str()) {
        return Reply::Tree { tree: tree.clone(), created: false };
    }
    let details = Details {
        name: tree.text("metadata.name").into(),
        group: resolved.resource.group.to_string(),
        kind: resolved.resource.plural.to_string(),
        uid: tree.text("metadata.uid").into(),
        ..Details::default()
    };
    Reply::Success(json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success",
        "details": to_tree(&details),
    }))
}
