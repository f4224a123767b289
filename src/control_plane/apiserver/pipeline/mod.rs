//! The request pipeline, shared by in-process and remote clients.
//!
//! authorise → decode → default → track fields → admit → fill in metadata → the kind's own
//! preparation → validate → validate admission → propose. Reads come from one state of the store.

mod changes;
mod create;
mod cursor;
pub(crate) mod decode;
mod default_account;
pub mod delete;
pub(crate) mod delete_options;
#[cfg(test)]
mod delete_tests;
mod fields;
mod leases;
pub mod metadata;
pub(crate) mod parts;
pub mod patch;
mod read;
mod renewal;
pub(crate) mod resolved_request;
pub(super) mod select;
#[cfg(test)]
mod tests;
pub mod update;
mod volume_switch;
pub mod watch;
#[cfg(test)]
mod write_tests;

use std::sync::Arc;

use futures_util::future::BoxFuture;

use skiff_base::rand::{self};
use skiff_object::schema::decode_untyped;
use skiff_object::{Answer, Call, ObjectRef, Reason, Status, Tree, TreePath, Verb};
use skiff_resources::Resource;
use skiff_store::command::OBJECT_BYTES_MAX;
use skiff_store::{Command, CommandError, Outcome, Payload, ProposeError};

use super::audit::{self};
use super::authz::{AuthorizationAttributes, Decision, ResourceRef};
use super::crd::CustomView;
use super::leader_forwarder::NOT_LEADER;
use super::{encode, subresources};

pub use crate::api::{Api, Setup};
use resolved_request::{ResolvedRequest, no_such_method};
pub(crate) use watch::Events;

impl Api {
    /// Authorizes and executes a call. Boxed, so that the crates of its callers do not compile the pipeline again.
    pub fn handle(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>> {
        Box::pin(self.authorize_and_run(call))
    }

    async fn authorize_and_run(&self, call: Call) -> Result<Answer, Status> {
        let Some(record) = self.record(&call) else {
            self.authorize(&call)?;
            return self.run_decided(call).await;
        };
        let work = async {
            self.authorize(&call)?;
            self.run_decided(call).await
        };
        let outcome = audit::within(Some(record.clone()), work).await;
        audit::finished(&record, &outcome);
        outcome
    }

    /// The audit record of an in-process call, if auditing is enabled.
    pub(super) fn record(&self, call: &Call) -> Option<Arc<audit::Record>> {
        let audit = self.audit.get()?;
        let record = audit.called(rand::uuid(&*self.rand), call);
        let ask = AuthorizationAttributes::resource(&call.user, call.verb.as_str(), ResourceRef::from(&call.target));
        audit.begin(&record, &ask, &call.target.version, call.verb == Verb::Watch);
        record.received();
        Some(record)
    }

    /// As [`Api::run`], for handlers that make calls of their own.
    pub(crate) fn run_boxed(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>> {
        Box::pin(self.run(call))
    }

    pub fn authorize(&self, call: &Call) -> Result<(), Status> {
        let verb = call.verb.as_str();
        let options = &call.options;
        let at = ResourceRef::from(&call.target).selecting(verb, &options.field_selector, &options.label_selector);
        let ask = AuthorizationAttributes::resource(&call.user, verb, at);
        permit(&ask, self.authz.decide(&ask))
    }

    /// Executes a call that is already authorized.
    pub(crate) async fn run(&self, call: Call) -> Result<Answer, Status> {
        let resolved = ResolvedRequest::find(&self.registry, call)?;
        let early_warnings = resolved.warnings.clone();
        let answer = if resolved.resource.is_custom {
            let view = CustomView::of(&resolved);
            match self.perform(resolved).await {
                Ok(answer) => Box::pin(view.answer(self, answer)).await,
                refused => refused,
            }
        } else {
            self.perform(resolved).await
        };
        answer.map_err(|mut status| {
            // The deprecation warning is also sent with errors.
            if !status.warnings.starts_with(&early_warnings) {
                status.warnings.splice(0..0, early_warnings);
            }
            status
        })
    }

    /// Futures larger than a read's are boxed, so that reads do not pay for moving them.
    async fn perform(&self, resolved: ResolvedRequest) -> Result<Answer, Status> {
        if !resolved.call.target.subresource.is_empty() {
            return Box::pin(subresources::run(self, resolved)).await;
        }
        if !resolved.resource.verbs.allows(resolved.call.verb.as_str()) {
            return Err(no_such_method());
        }
        if !resolved.resource.verbs.is_stored() {
            return Box::pin(subresources::run_unstored(self, resolved)).await;
        }
        if matches!(resolved.call.verb, Verb::Get | Verb::List) && resolved.call.options.continue_token.is_empty() {
            self.fresh(&resolved.call.options.resource_version).await?;
        }
        match resolved.call.verb {
            Verb::Get => self.get(resolved),
            Verb::List => self.list(resolved),
            Verb::Create => Box::pin(self.create(resolved)).await,
            Verb::Update => Box::pin(self.update(resolved, parts::Part::Main)).await,
            Verb::Patch => Box::pin(self.patch(resolved, parts::Part::Main)).await,
            Verb::Delete => Box::pin(self.delete(resolved)).await,
            Verb::DeleteCollection => Box::pin(self.delete_collection(resolved)).await,
            Verb::Watch => Err(no_such_method()),
        }
    }

    async fn encode(&self, resource: &Resource, tree: &Tree) -> Result<Payload, Status> {
        if resource.is_custom && tree.text("apiVersion") != resource.storage {
            let stored = self.convert(resource, vec![tree.clone()], &resource.storage).await?;
            let stored = stored.first().ok_or_else(|| Status::internal("conversion returned no object"))?;
            return encode::payload(stored, resource);
        }
        encode::payload(tree, resource)
    }

    /// Like [`Api::encode`], but drops the managed fields that the server tracks if they make the object too large.
    async fn encode_to_fit(&self, resolved: &ResolvedRequest, tree: &mut Tree) -> Result<Payload, Status> {
        let payload = self.encode(&resolved.resource, tree).await?;
        if payload.bytes.len() <= OBJECT_BYTES_MAX || !resolved.tracks_fields {
            return Ok(payload);
        }
        tree.unset("metadata.managedFields");
        self.encode(&resolved.resource, tree).await
    }

    /// For a dry run: the tree as it would be stored.
    async fn as_stored(&self, resource: &Resource, tree: Tree) -> Result<Tree, Status> {
        if resource.is_custom {
            return Ok(tree);
        }
        let payload = self.encode(resource, &tree).await?;
        let mut stored = decode_untyped(&payload.bytes).map_err(|error| Status::internal(error.to_string()))?.tree;
        metadata::copy_path(&mut stored, &tree, "metadata.resourceVersion");
        Ok(stored)
    }

    /// Proposes a command. Fails if it has no known outcome.
    pub(super) async fn propose(&self, command: Command) -> Result<Outcome, Status> {
        self.check_held_leases(&command)?;
        let command = match CALLER_TERM.try_with(|term| *term) {
            Ok(term) => command.in_term(term),
            Err(_) => command,
        };
        self.store.propose(command).await.map_err(refused)
    }

    /// As [`Api::handle`], but the store refuses the call's writes unless this server still leads in `term`.
    ///
    /// A leader that was deposed and elected again would otherwise accept what its former controllers had planned from a
    /// state that another leader has changed since.
    pub async fn handle_in_term(&self, call: Call, term: u64) -> Result<Answer, Status> {
        CALLER_TERM.scope(term, self.handle(call)).await
    }
}

tokio::task_local! {
    /// The Raft term for which the controller that makes the current call was started.
    static CALLER_TERM: u64;
}

/// Enforces an authorization decision and records it for auditing.
pub(super) fn permit(ask: &AuthorizationAttributes<'_>, decision: Decision) -> Result<(), Status> {
    audit::decided(&decision);
    match decision {
        Decision::Allowed(_) => Ok(()),
        Decision::Refused(refusal) => Err(refusal.status(ask)),
    }
}

/// The object that a single-object write stored.
fn stored(objects: Vec<ObjectRef>) -> Result<ObjectRef, Status> {
    objects.into_iter().next().ok_or_else(|| Status::internal("the write has no object"))
}

pub(super) fn deposed() -> Status {
    Status::new(Reason::ServiceUnavailable, "this server does not lead the cluster any more; try again")
}

/// Converts a failed proposal to a Status.
pub(super) fn refused(error: ProposeError) -> Status {
    match error {
        ProposeError::Invalid(CommandError::ObjectTooLarge { len, .. }) => Status::new(
            Reason::RequestEntityTooLarge,
            format!("Request is too large: the object is {len} bytes long, more than {OBJECT_BYTES_MAX} bytes"),
        ),
        ProposeError::Invalid(error) => Status::bad_request(error.to_string()),
        ProposeError::DiskFull => {
            Status::new(Reason::Other(507), "the disk of the store is full; it is read-only until space is freed")
        }
        ProposeError::NotLeader { .. } => Status::new(Reason::ServiceUnavailable, NOT_LEADER),
        error @ (ProposeError::LogFailed { .. } | ProposeError::Unreachable { .. } | ProposeError::Closed) => {
            Status::new(Reason::ServiceUnavailable, error.to_string())
        }
        ProposeError::Unknown => {
            Status::new(Reason::Timeout, "the write may or may not have happened: the store did not answer in time")
        }
    }
}
