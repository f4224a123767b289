//! Builds the attributes of a request, and runs the validating phase and admission for requests that store no object of their own.
//!
//! Handlers call these and [`Api::mutate`], never a part of a phase, so that no request misses a webhook or a policy.

use super::mutation::ReinvocationContext;
use super::{Attributes, Operation};
use crate::pipeline::delete::DeleteOptions;
use crate::pipeline::resolved_request::{AdmittedAs, ResolvedRequest};
use crate::pipeline::{Api, metadata};
use skiff_object::{Status, Tree};
use skiff_store::State;

impl<'a> Attributes<'a> {
    pub fn of(
        api: &'a Api,
        resolved: &'a ResolvedRequest,
        state: &'a State,
        operation: Operation,
        old: Option<&'a Tree>,
    ) -> Self {
        let target = &resolved.call.target;
        Self {
            operation,
            user: &resolved.call.user,
            target,
            resource: &resolved.resource,
            version: &target.version,
            subresource: &target.subresource,
            namespace: resolved.namespace(),
            name: &target.name,
            old,
            dry_run: resolved.is_dry_run(),
            now: api.now(),
            options: &resolved.call.options,
            delete_options: None,
            state,
            authz: &api.authz,
            config: &api.settings.admission,
            rand: &*api.rand,
        }
    }
}

impl Api {
    /// Runs all validating admission: built-in plugins, policies, webhooks. `object` is `None` for a deletion.
    pub(crate) async fn validate(
        &self,
        on: &Attributes<'_>,
        object: Option<&Tree>,
        warnings: &mut Vec<String>,
    ) -> Result<(), Status> {
        self.admission.validate(on, object, warnings)?;
        if let (Some(policy), Some(object)) = (&self.admission.image_policy, object) {
            // Boxed, so that the future of every write does not grow by a call that few clusters make.
            Box::pin(policy.validate(on, object, &self.scope)).await?;
        }
        self.validate_by_policies(on, object, warnings).await?;
        self.validate_by_hooks(on, object, warnings).await
    }

    /// Admits what is not stored, such as a Binding, as a CREATE. `prepare` completes and checks it between the phases.
    pub(crate) async fn admit_posted(
        &self,
        resolved: &mut ResolvedRequest,
        object: &mut Tree,
        prepare: impl FnOnce(&ResolvedRequest, &mut Tree) -> Result<(), Status>,
    ) -> Result<(), Status> {
        metadata::match_namespace(object, resolved.namespace())?;
        let mut warnings = std::mem::take(&mut resolved.warnings);
        let state = self.state();
        let on = Attributes::of(self, resolved, &state, Operation::Create, None);

        self.mutate(&on, object, &mut warnings).await.map_err(|status| status.with_warnings(&warnings))?;
        prepare(resolved, object).map_err(|status| status.with_warnings(&warnings))?;
        self.validate(&on, Some(object), &mut warnings).await.map_err(|status| status.with_warnings(&warnings))?;

        resolved.warnings = warnings;
        Ok(())
    }

    pub(crate) async fn admit_deletion(
        &self,
        resolved: &mut ResolvedRequest,
        state: &State,
        old: &Tree,
        options: &DeleteOptions,
    ) -> Result<(), Status> {
        if matches!(resolved.admitted_as, AdmittedAs::Nothing) {
            return Ok(());
        }
        let mut on = Attributes::of(self, resolved, state, Operation::Delete, Some(old));
        on.delete_options = Some(options);

        let mut warnings = Vec::new();
        let outcome = self.judge_deletion(&on, options.leave_pending(&on.resource.name, old), &mut warnings).await;
        resolved.warnings.extend(warnings);
        outcome
    }

    async fn judge_deletion(
        &self,
        on: &Attributes<'_>,
        is_pending: bool,
        warnings: &mut Vec<String>,
    ) -> Result<(), Status> {
        // Also if nothing changes: the response shows the object, which NodeRestriction must keep from other nodes.
        self.admission.validate(on, None, warnings)?;
        if is_pending {
            return Ok(());
        }

        self.mutate_by_hooks(on, &mut Tree::Null, &mut ReinvocationContext::default(), warnings).await?;
        self.validate_by_policies(on, None, warnings).await?;
        self.validate_by_hooks(on, None, warnings).await
    }
}
