//! PUT, and the logic shared by all updates.
//!
//! An update is computed from the latest state and proposed with a revision precondition. It is retried after a
//! concurrent write. Only a client that sent a `resourceVersion` sees the conflict.

use crate::admission::{Attributes, Operation, backup_hooks, device_access};
use crate::alloc::Reservations;
use crate::crd::CustomView;
use crate::subresources::scale;
use skiff_object::patch::keep_times;
use skiff_object::schema::{builtin, respell_quantities};
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{Answer, Call, FieldErrors, Key, ObjectRef, Reason, Reply, Revision, Status, Verb};
use skiff_resources::meta;
use skiff_resources::path::{collect_errors, with_lazy_paths};
use skiff_store::{Command, Outcome, Payload, State};

use super::parts::{self, Part};
use super::resolved_request::{AdmittedAs, ResolvedRequest};
use super::{Api, deposed, leases, metadata, stored, volume_switch};

/// Maximum attempts for a conflicting update.
pub(crate) const ATTEMPTS_MAX: usize = 64;

pub(crate) const CONFLICT: &str =
    "the object has been modified; please apply your changes to the latest version and try again";

/// The action to take after all checks.
enum Change {
    Put(Tree),
    /// The last finalizer was removed, so the object is deleted.
    Remove(Tree),
    Nothing,
}

/// The object that an update replaces, and the state that it was read from.
struct Stored<'a> {
    state: &'a State,
    tree: Tree,
    revision: Revision,
}

impl Api {
    pub(crate) async fn update(&self, mut resolved: ResolvedRequest, part: Part) -> Result<Answer, Status> {
        let read = self.decode(&mut resolved).and_then(|mut tree| {
            metadata::match_namespace(&mut tree, resolved.namespace())?;
            metadata::match_name(&mut tree, resolved.name(), false)?;
            Ok(tree)
        });
        let mut tree = read.map_err(|status| status.with_warnings(&resolved.warnings))?;
        metadata::dedup_owners(&mut tree, false, &mut resolved.warnings);

        let replace = |_: &Self, resolved: &mut ResolvedRequest, old: &Tree| replacement(resolved, &tree, old);
        let outcome = if part == Part::Main && resolved.resource.rules.create_on_update() {
            self.change_or_create(&mut resolved, replace, |resolved| as_new(resolved, tree.clone())).await
        } else {
            self.change_existing(&mut resolved, part, replace).await
        };
        resolved.answer(outcome)
    }

    /// Updates an existing object to the result of `make`, which gets its current state.
    pub(crate) async fn change<F>(&self, mut resolved: ResolvedRequest, part: Part, make: F) -> Result<Answer, Status>
    where
        F: FnMut(&Self, &mut ResolvedRequest, &Tree) -> Result<Tree, Status>,
    {
        let outcome = self.change_existing(&mut resolved, part, make).await;
        resolved.answer(outcome)
    }

    /// Like [`Api::change`], but creates the result of `make_new` if the object is missing. It turns from one to the
    /// other when a concurrent request creates or deletes the object.
    pub(super) async fn change_or_create<F, G>(
        &self,
        resolved: &mut ResolvedRequest,
        mut make: F,
        make_new: G,
    ) -> Result<Reply, Status>
    where
        F: FnMut(&Self, &mut ResolvedRequest, &Tree) -> Result<Tree, Status>,
        G: Fn(&mut ResolvedRequest) -> Result<Tree, Status>,
    {
        let key = resolved.key();
        let exists = || self.state().get(&key).is_some();
        for _ in 0..ATTEMPTS_MAX {
            if exists() {
                match self.change_existing(resolved, Part::Main, &mut make).await {
                    Err(status) if status.is(Reason::NotFound) && !exists() => (),
                    outcome => return outcome,
                }
            }

            let tree = make_new(resolved)?;
            self.authorize(&Call { verb: Verb::Create, ..resolved.call.clone() })?;
            match Box::pin(self.create_tree(resolved, tree)).await {
                Err(status) if status.is(Reason::AlreadyExists) && exists() => (),
                outcome => return outcome,
            }
        }
        Err(Status::conflict(&resolved.resource.name, resolved.name(), CONFLICT))
    }

    async fn change_existing<F>(&self, resolved: &mut ResolvedRequest, part: Part, mut make: F) -> Result<Reply, Status>
    where
        F: FnMut(&Self, &mut ResolvedRequest, &Tree) -> Result<Tree, Status>,
    {
        let key = resolved.key();
        for _ in 0..ATTEMPTS_MAX {
            let state = self.state();
            let old = state.get(&key).cloned().ok_or_else(|| resolved.not_found())?;
            let old = CustomView::of(resolved).object(self, old).await?;
            let old_tree = old.tree();
            let new = make(self, resolved, &old_tree)?;
            if leases::follows_lost_renewal(&state, &old, &new) && !resolved.is_dry_run() {
                Box::pin(self.republish_lease(&old)).await?;
            }

            let mut warnings = Vec::new();
            let current = Stored { state: &state, tree: old_tree, revision: old.revision() };
            let prepared = self.prepare_update(resolved, part, new, current, &mut warnings).await;
            resolved.warnings.extend(warnings);
            let (change, mut reservations) = prepared?;

            reservations.begin_write();
            let done = self.commit_change(resolved, &key, &old, change).await;
            reservations.end_write(done.as_ref().err());
            // If the client has named a version, the next attempt finds it outdated.
            if let Some(reply) = done? {
                return Ok(reply);
            }
        }
        Err(Status::conflict(&resolved.resource.name, resolved.name(), CONFLICT))
    }

    /// Prepares an updated object for storage.
    async fn prepare_update(
        &self,
        resolved: &ResolvedRequest,
        part: Part,
        mut new: Tree,
        Stored { state, tree: old, revision: old_revision }: Stored<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<(Change, Reservations), Status> {
        let rules = resolved.resource.rules.clone();
        let attributes = Attributes::of(self, resolved, state, Operation::Update, Some(&old));
        if let AdmittedAs::Scale(paths) = &resolved.admitted_as {
            new = Box::pin(scale::admit(self, &attributes, paths, new, &old, warnings)).await?;
        }
        self.track_change(resolved, part, &old, &mut new);
        if matches!(resolved.admitted_as, AdmittedAs::Object) {
            self.mutate(&attributes, &mut new, warnings).await?;
        }
        metadata::dedup_owners(&mut new, true, warnings);

        match metadata::parse_version(new.text("metadata.resourceVersion"))? {
            Some(version) if version != old_revision.0 => {
                return Err(Status::conflict(&resolved.resource.name, resolved.name(), CONFLICT));
            }
            None if !rules.unconditional_update() => return Err(version_required(resolved)),
            _ => (),
        }
        metadata::match_namespace(&mut new, resolved.namespace())?;
        new.set("metadata.resourceVersion", old_revision.to_string());
        metadata::copy(&mut new, &old, "generation");
        let reservations = self.allocator.reserve(&attributes, &mut new)?;
        parts::keep_others(resolved, part, &mut new, &old, self.now());
        metadata::keep_system_fields(&mut new, &old);
        backup_hooks::mark_untrusted(&attributes, &mut new, &old, warnings);
        if !resolved.is_dry_run() {
            new.unset("metadata.selfLink"); // a dry run echoes it
        }
        let counts = matches!(part, Part::Main | Part::Special("resize" | "ephemeralcontainers"));
        if counts && rules.has_generation() && rules.bumps_generation(&new, &old) {
            new.set("metadata.generation", old.int("metadata.generation").unwrap_or(0) + 1);
        }

        let mut errors = check_update(resolved, part, &attributes, &new, &old);
        // Immutable fields are compared as text. Only a refused update pays for comparing their quantities by value.
        if !errors.is_empty()
            && let Some(old) = with_quantities_of(resolved, &old, &new)
        {
            errors = check_update(resolved, part, &attributes, &new, &old);
        }
        warnings.extend(errors.take_tolerated());
        if !errors.is_empty() {
            return Err(errors.into_status(&resolved.gvk(), resolved.name()));
        }
        if part == Part::Main {
            warnings.extend(with_lazy_paths(|| rules.warnings(&new, Some(&old))));
        }
        keep_times(&mut new, &old);
        match &resolved.admitted_as {
            AdmittedAs::Object => self.validate(&attributes, Some(&new), warnings).await?,
            AdmittedAs::Scale(paths) => {
                Box::pin(scale::validate(self, &attributes, paths, &new, &old, warnings)).await?
            }
            AdmittedAs::Nothing => (),
        }

        let gone = new.items("metadata.finalizers").is_empty()
            && old.has("metadata.deletionTimestamp")
            && old.int("metadata.deletionGracePeriodSeconds").unwrap_or(0) == 0
            && !has_spec_finalizers(&resolved.resource.name, &new);
        let change = match gone {
            true => Change::Remove(new),
            false if new == old => Change::Nothing,
            false => Change::Put(new),
        };
        Ok((change, reservations))
    }

    /// Writes the change. Returns `None` on a conflict.
    async fn commit_change(
        &self,
        resolved: &mut ResolvedRequest,
        key: &Key,
        old: &ObjectRef,
        change: Change,
    ) -> Result<Option<Reply>, Status> {
        let (outcome, tree) = match change {
            Change::Nothing => return Ok(Some(Reply::Object { object: old.clone(), created: false })),
            Change::Put(tree) if resolved.is_dry_run() => {
                self.charges(resolved, Operation::Update, Some(old), &tree)?;
                let tree = self.as_stored(&resolved.resource, tree).await?;
                return Ok(Some(Reply::Tree { tree, created: false }));
            }
            Change::Remove(tree) if resolved.is_dry_run() => return Ok(Some(Reply::Tree { tree, created: false })),
            Change::Put(mut tree) => {
                let payload = self.encode_to_fit(resolved, &mut tree).await?;
                if is_unchanged(&payload, old) {
                    return Ok(Some(Reply::Object { object: old.clone(), created: false }));
                }
                let command = self.update_command(resolved, key, old, payload);
                (self.propose_charged(resolved, Operation::Update, Some(old), &tree, command).await?, None)
            }
            Change::Remove(tree) => (self.propose(self.delete_command(old)).await?, Some(tree)),
        };
        match outcome {
            Outcome::Committed { objects, .. } => Ok(Some(match tree {
                Some(tree) => Reply::Tree { tree, created: false },
                None => Reply::Object { object: stored(objects)?, created: false },
            })),
            Outcome::Failed { .. } => Ok(None),
            Outcome::Deposed { .. } => Err(deposed()),
        }
    }

    fn update_command(&self, resolved: &ResolvedRequest, key: &Key, old: &ObjectRef, payload: Payload) -> Command {
        let command = Command::update(key.clone(), old.revision(), payload);
        // Node heartbeats need no disk write: the next one supersedes them.
        if resolved.resource.name.as_str() == "leases.coordination.k8s.io" && resolved.namespace() == "kube-node-lease"
        {
            command.volatile()
        } else {
            command
        }
    }
}

fn check_update(resolved: &ResolvedRequest, part: Part, on: &Attributes<'_>, new: &Tree, old: &Tree) -> FieldErrors {
    let rules = &resolved.resource.rules;
    let moved = volume_switch::moved(on.user, resolved.resource.name.as_str(), new, old);
    collect_errors(|errors| {
        device_access::check(on, resolved.call.verb.as_str(), new, errors);
        match part {
            Part::Main => meta::check_object(&resolved.resource, new, moved.as_ref().or(Some(old)), errors),
            Part::Status => {
                meta::validate_status(&resolved.resource, new, old, errors);
                rules.validate_status(new, old, errors);
            }
            Part::Special(name) => {
                meta::validate(&resolved.resource, new, Some(old), errors);
                rules.validate_subresource(name, new, old, errors);
            }
        }
    })
}

/// `old` with its quantities written as in `new`, if `new` writes some of the same amounts differently.
fn with_quantities_of(resolved: &ResolvedRequest, old: &Tree, new: &Tree) -> Option<Tree> {
    if resolved.resource.is_custom {
        return None;
    }
    let schema = builtin().kind(old.text("apiVersion"), old.text("kind"))?;
    let mut old = old.clone();
    respell_quantities(&mut old, new, schema).then_some(old)
}

/// The body of a PUT, unless it names another UID than `old` has. Such a request must not reach admission.
pub(crate) fn replacement(resolved: &ResolvedRequest, body: &Tree, old: &Tree) -> Result<Tree, Status> {
    let uid = body.text("metadata.uid");
    if !uid.is_empty() && uid != old.text("metadata.uid") {
        return Err(uid_mismatch(resolved, &resolved.key(), uid, old.text("metadata.uid")));
    }
    Ok(body.clone())
}

/// The object that a PUT creates, for the few kinds that allow it.
fn as_new(resolved: &ResolvedRequest, mut tree: Tree) -> Result<Tree, Status> {
    let uid = tree.text("metadata.uid");
    if !uid.is_empty() {
        let why = format!("Precondition failed: UID in precondition: {uid}, UID in object meta: ");
        return Err(Status::conflict(&resolved.resource.name, resolved.name(), why));
    }

    metadata::wipe_system_fields(&mut tree);
    // A client that updates an object deleted meanwhile still sends its version.
    metadata::parse_version(tree.text("metadata.resourceVersion"))?;
    tree.unset("metadata.resourceVersion");
    Ok(tree)
}

/// Whether `payload` equals `old`, ignoring the revision, which it leaves empty.
fn is_unchanged(payload: &Payload, old: &ObjectRef) -> bool {
    let (new, old, at) = (&payload.bytes, old.bytes(), payload.revision_at as usize);
    let digits = old.len().wrapping_sub(new.len());
    digits <= 20 && new[..at] == old[..at] && new[at..] == old[at + digits..]
}

/// A namespace also remains until `spec.finalizers` is empty.
fn has_spec_finalizers(resource: &skiff_object::GroupResource, new: &Tree) -> bool {
    resource.as_str() == "namespaces" && !new.items("spec.finalizers").is_empty()
}

fn version_required(resolved: &ResolvedRequest) -> Status {
    let mut errors = FieldErrors::default();
    errors.invalid("metadata.resourceVersion", 0, "must be specified for an update");
    let mut gvk = resolved.gvk();
    gvk.kind = resolved.resource.plural.clone();
    errors.into_status(&gvk, resolved.name())
}

/// Upstream's etcd path for a resource. Some paths predate the resource's name.
fn place_of(resolved: &ResolvedRequest) -> String {
    let resource = &resolved.resource;
    match (&*resource.group, &*resource.plural) {
        ("", "replicationcontrollers") => "controllers".to_owned(),
        ("", "endpoints") => "services/endpoints".to_owned(),
        ("", "nodes") => "minions".to_owned(),
        ("", "services") => "services/specs".to_owned(),
        ("networking.k8s.io", "ingresses") => "ingress".to_owned(),
        (group, plural) if resource.is_custom => format!("{group}/{plural}"),
        (_, plural) => plural.to_owned(),
    }
}

fn uid_mismatch(resolved: &ResolvedRequest, key: &Key, given: &str, actual: &str) -> Status {
    let resource = key.group_resource();
    // A dry run has no storage prefix.
    let root = if resolved.is_dry_run() { "" } else { "/registry" };
    let path = format!("{root}/{}/{}/{}", place_of(resolved), key.namespace(), key.name()).replace("//", "/");
    Status::conflict(
        &resource,
        key.name(),
        format!(
            "StorageError: invalid object, Code: 4, Key: {path}, ResourceVersion: 0, AdditionalErrorMsg: Precondition failed: UID in precondition: {given}, UID in object meta: {actual}"
        ),
    )
}
