//! POST of a collection: a new object.

use skiff_base::rand;
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{Answer, Reason, Reply, Status, Verb};

use super::resolved_request::ResolvedRequest;
use super::{Api, default_account, deposed, metadata, stored};
use crate::admission::{Attributes, Operation, device_access};
use crate::alloc::Reservations;
use skiff_resources::path::{collect_errors, with_lazy_paths};
use skiff_resources::{Verbs, meta};
use skiff_store::{Command, Outcome, State};

/// Maximum attempts to generate an unused name.
const GENERATE_ATTEMPTS_MAX: usize = 8;

impl Api {
    pub(super) async fn create(&self, mut resolved: ResolvedRequest) -> Result<Answer, Status> {
        let read = self.decode(&mut resolved).and_then(|mut tree| {
            metadata::wipe_system_fields(&mut tree);
            metadata::match_namespace(&mut tree, resolved.namespace())?;
            Ok(tree)
        });
        let tree = read.map_err(|status| status.with_warnings(&resolved.warnings))?;
        let outcome = self.create_tree(&mut resolved, tree).await;
        resolved.answer(outcome)
    }

    /// Creates an object that is decoded, in the storage version and in its namespace.
    pub(super) async fn create_tree(&self, resolved: &mut ResolvedRequest, mut tree: Tree) -> Result<Reply, Status> {
        metadata::dedup_owners(&mut tree, false, &mut resolved.warnings);
        self.track_fields(resolved, &mut tree);
        if default_account::is_due(self, resolved, &tree) {
            Box::pin(default_account::wait(self, resolved.namespace())).await;
        }

        let attempts = if metadata::wants_generated_name(&tree) { GENERATE_ATTEMPTS_MAX } else { 1 };
        let mut outcome = Err(Status::internal("no attempt was made"));
        for left in (0..attempts).rev() {
            outcome = self.create_once(resolved, &mut tree).await;
            match &outcome {
                Err(status) if left > 0 && status.is(Reason::AlreadyExists) => tree.unset("metadata.name"),
                _ => break,
            };
        }
        outcome
    }

    async fn create_once(&self, resolved: &mut ResolvedRequest, tree: &mut Tree) -> Result<Reply, Status> {
        let generated = metadata::wants_generated_name(tree);
        let mut warnings = Vec::new();
        let prepared = self.prepare_create(resolved, tree, &mut warnings).await;
        resolved.warnings.extend(warnings);
        let mut reservations = prepared?;

        let name = tree.text("metadata.name").to_owned();
        if resolved.resource.verbs == Verbs::CustomTerminating {
            let why = "create not allowed while custom resource definition is terminating";
            return Err(Status::forbidden(&resolved.resource.name, &name, why));
        }
        let key = resolved.key_of(&name);
        if resolved.is_dry_run() {
            self.charges(resolved, Operation::Create, None, tree)?;
            if let Some(there) = self.state().get(&key) {
                return Err(taken(resolved, &name, there.meta().is_deleting(), generated));
            }
            let mut tree = self.as_stored(&resolved.resource, tree.take()).await?;
            tree.unset("metadata.resourceVersion");
            return Ok(Reply::Tree { tree, created: true });
        }
        let payload = self.encode_to_fit(resolved, tree).await?;
        reservations.begin_write();
        let committed =
            self.propose_charged(resolved, Operation::Create, None, tree, Command::create(key, payload)).await;
        reservations.end_write(committed.as_ref().err());
        match committed? {
            Outcome::Committed { objects, .. } => Ok(Reply::Object { object: stored(objects)?, created: true }),
            Outcome::Failed { current, .. } => {
                let deleting = current.is_some_and(|object| object.meta().is_deleting());
                Err(taken(resolved, &name, deleting, generated))
            }
            Outcome::Deposed { .. } => Err(deposed()),
        }
    }

    /// Prepares a decoded object for storage: admission, metadata, kind-specific preparation, validation. Keep the
    /// result alive until the object is stored.
    async fn prepare_create(
        &self,
        resolved: &ResolvedRequest,
        tree: &mut Tree,
        warnings: &mut Vec<String>,
    ) -> Result<Reservations, Status> {
        let state = self.state();
        let attributes = Attributes::of(self, resolved, &state, Operation::Create, None);
        self.mutate(&attributes, tree, warnings).await?;
        metadata::dedup_owners(tree, true, warnings);

        metadata::fill_system_fields(tree, rand::uuid(&*self.rand), self.now());
        if metadata::wants_generated_name(tree) {
            self.generate_name(resolved, &state, tree);
        }
        metadata::match_namespace(tree, resolved.namespace())?;
        let rules = &resolved.resource.rules;
        if resolved.version().has_status() && !rules.keeps_status() {
            tree.unset("status");
        }
        if rules.has_generation() {
            tree.set("metadata.generation", 1);
        }
        let shares_labels = resolved.shares_labels && metadata::has_labels_of_pods(tree);
        rules.prepare_create(tree);
        rules.default_times(tree, &Tree::Null, self.now());
        if shares_labels {
            metadata::share_labels(tree);
        }
        let reservations = self.allocator.reserve(&attributes, tree)?;

        let errors = collect_errors(|errors| {
            device_access::check(&attributes, Verb::Create.as_str(), tree, errors);
            meta::check_object(&resolved.resource, tree, None, errors);
        });
        if !errors.is_empty() {
            return Err(
                errors.into_status(&resolved.resource.error_gvk(&resolved.version().name), tree.text("metadata.name"))
            );
        }
        warnings.extend(with_lazy_paths(|| rules.warnings(tree, None)));
        rules.canonicalize(tree);
        self.validate(&attributes, Some(tree), warnings).await?;
        if !resolved.is_dry_run() {
            metadata::refuse_version(tree)?;
        }
        resolved.resource.rules.settle(tree);
        Ok(reservations)
    }

    /// Avoids the names in `state`, because another attempt would mutate and prepare the object a second time.
    fn generate_name(&self, resolved: &ResolvedRequest, state: &State, tree: &mut Tree) {
        for _ in 0..GENERATE_ATTEMPTS_MAX {
            metadata::generate_name(tree, &rand::name_suffix(&*self.rand, metadata::SUFFIX_LEN));
            if state.get(&resolved.key_of(tree.text("metadata.name"))).is_none() {
                return;
            }
        }
    }
}

/// The AlreadyExists error. Its message differs for a generated name and for a terminating object.
fn taken(resolved: &ResolvedRequest, name: &str, deleting: bool, generated: bool) -> Status {
    let resource = &resolved.resource.name;
    if generated {
        let message = format!(
            "{resource} {name:?} already exists, the server was not able to generate a unique name for the object"
        );
        let mut status = Status::already_exists(resource, name);
        status.message = message;
        if let Some(details) = &mut status.details {
            details.retry_after_seconds = 1;
        }
        return status;
    }
    let mut status = Status::already_exists(resource, name);
    if deleting {
        status.message = format!("object is being deleted: {}", status.message);
    }
    status
}
