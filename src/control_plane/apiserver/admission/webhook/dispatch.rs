//! Dispatches admission webhooks: mutating ones sequentially, validating ones concurrently.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::call::CallError;
use super::review::{self, AdmissionResponse};
use super::rules::{self, MatchedResource};
use crate::admission::Attributes;
use crate::admission::mutation::ReinvocationContext;
use crate::admission::policy::{self, RequestAuthorizer};
use crate::pipeline::{Api, metadata};
use crate::{audit, encode};
use skiff_base::rand;
use skiff_object::cel::Env;
use skiff_object::codec::json::to_json;
use skiff_object::patch::json::apply;
use skiff_object::schema::{Schema, builtin, custom, decode, fill, fill_zeroes};
use skiff_object::tree::{Tree, TreePath, json};
use skiff_object::{ObjectRef, Status};
use skiff_resources::Resource;

const MUTATING: &str = "mutatingwebhookconfigurations.admissionregistration.k8s.io";
const VALIDATING: &str = "validatingwebhookconfigurations.admissionregistration.k8s.io";
const TIMEOUT_SECS: i64 = 10;
/// Higher codes are counted as this one.
const CODE_MAX: u16 = 600;

/// Prefixes of audit annotations.
const MUTATION_ANNOTATION: &str = "mutation.webhook.admission.k8s.io/";
const PATCH_ANNOTATION: &str = "patch.webhook.admission.k8s.io/";
const VALIDATION_NOTE: &str = "validating.webhook.admission.k8s.io/";

/// A webhook and its configuration.
struct Hook {
    configuration: String,
    spec: Tree,
}

/// The outcome of dispatching to one webhook.
enum HookMatch {
    /// The webhook does not match, or its failure is ignored.
    Nothing,
    Verdict(AdmissionResponse),
}

impl Api {
    /// Calls the mutating webhooks in name order. `object` is `null` for a deletion.
    pub(in crate::admission) async fn mutate_by_hooks(
        &self,
        on: &Attributes<'_>,
        object: &mut Tree,
        rounds: &mut ReinvocationContext,
        warnings: &mut Vec<String>,
    ) -> Result<(), Status> {
        let hooks = hooks(on, MUTATING);
        if hooks.is_empty() || rules::is_exempt(on) {
            return Ok(());
        }
        let is_again = rounds.is_again;
        rounds.hooks.begin(is_again, object);
        for (at, hook) in hooks.iter().enumerate() {
            if !rounds.hooks.runs(is_again, at) {
                continue;
            }
            let place = (usize::from(is_again), at);
            // Boxed, so that a write without webhooks does not pay for the size of this future.
            let (called, changed) = Box::pin(self.mutate_by(on, hook, place, object, warnings)).await?;
            if changed {
                rounds.hooks.changed();
                rounds.is_needed = true;
            }
            if called && hook.spec.text("reinvocationPolicy") == "IfNeeded" {
                rounds.hooks.add_reinvocable(at);
            }
        }
        rounds.hooks.end(object);
        Ok(())
    }

    /// Dispatches to one webhook. Returns whether it was called and whether it changed the object.
    async fn mutate_by(
        &self,
        on: &Attributes<'_>,
        hook: &Hook,
        (round, at): (usize, usize),
        object: &mut Tree,
        warnings: &mut Vec<String>,
    ) -> Result<(bool, bool), Status> {
        let spec = &hook.spec;
        let Some(seen) = self.match_request(on, spec, true, present(object)).await? else { return Ok((false, false)) };
        let place = format!("{MUTATION_ANNOTATION}round_{round}_index_{at}");
        let changed = match self.ask(on, spec, &seen, present(object), true, &place).await {
            Err(status) => Err(status),
            Ok(HookMatch::Nothing) => Ok(false),
            Ok(HookMatch::Verdict(verdict)) => {
                warnings.extend(verdict.warnings.iter().cloned());
                self.take_patch(on, spec, &seen, &verdict, object, warnings).await.inspect(|changed| {
                    if *changed {
                        let key = format!("{PATCH_ANNOTATION}round_{round}_index_{at}");
                        audit::annotate_with_request(key, || patch_annotation(hook, &verdict.patch));
                    }
                })
            }
        };
        let is_changed = matches!(changed, Ok(true));
        audit::annotate(place, || mutation_annotation(hook, is_changed));
        changed.map(|changed| (true, changed))
    }

    /// Applies a webhook's patch. Returns whether the object changed.
    async fn take_patch(
        &self,
        on: &Attributes<'_>,
        hook: &Tree,
        seen: &MatchedResource,
        verdict: &AdmissionResponse,
        object: &mut Tree,
        warnings: &mut Vec<String>,
    ) -> Result<bool, Status> {
        if let Some(denied) = &verdict.denied {
            return Err(denied.clone());
        }
        if verdict.patch.is_empty() || verdict.patch == b"[]" {
            return Ok(false);
        }
        let name = hook.text("name");
        let Some(before) = present(object) else {
            return Err(Status::internal(format!(
                "admission webhook {name:?} attempted to modify the object, which is not supported for this operation"
            )));
        };
        let shown = self.shown(on, seen, before).await?;
        let patched = apply(shown, &verdict.patch).map_err(|status| Status::internal(status.message))?;
        let mut after = self.decode_mutated(on, seen, patched.tree).await?;
        metadata::repair_managed_fields(&mut after, before, warnings);
        let changed = *before != after;
        *object = after;
        Ok(changed)
    }

    /// Calls the validating webhooks. `object` is `None` for a deletion.
    pub(in crate::admission) async fn validate_by_hooks(
        &self,
        on: &Attributes<'_>,
        object: Option<&Tree>,
        warnings: &mut Vec<String>,
    ) -> Result<(), Status> {
        let hooks = hooks(on, VALIDATING);
        if hooks.is_empty() || rules::is_exempt(on) {
            return Ok(());
        }
        let mut asking = Vec::new();
        for Hook { spec, .. } in &hooks {
            if let Some(seen) = self.match_request(on, spec, false, object).await? {
                let place = format!("{VALIDATION_NOTE}round_0_index_{}", asking.len());
                asking.push(async move { self.ask(on, spec, &seen, object, false, &place).await });
            }
        }
        let mut first = Ok(());
        for asked in join_all(asking).await {
            let verdict = match asked {
                Ok(HookMatch::Verdict(verdict)) => verdict,
                Ok(HookMatch::Nothing) => continue,
                Err(status) => {
                    first = first.and(Err(status));
                    continue;
                }
            };
            warnings.extend(verdict.warnings);
            if let Some(denied) = verdict.denied {
                first = first.and(Err(denied));
            }
        }
        first
    }

    /// The resource as which the webhook matches the request, if it does.
    async fn match_request(
        &self,
        on: &Attributes<'_>,
        hook: &Tree,
        mutating: bool,
        object: Option<&Tree>,
    ) -> Result<Option<MatchedResource>, Status> {
        let Some(seen) = rules::matching(hook.items("rules"), hook.text("matchPolicy"), on, &self.registry) else {
            return Ok(None);
        };
        if !rules::selected(hook, on, object)? {
            return Ok(None);
        }
        if hook.items("matchConditions").is_empty() {
            return Ok(Some(seen));
        }

        // The conditions are written for the version that the webhook gets.
        let object = self.shown_if_present(on, &seen, object).await?;
        let old = self.shown_if_present(on, &seen, on.old).await?;
        let is_asked = self.conditions_of_hook_hold(hook, mutating, on, object.as_ref(), old.as_ref())?;
        Ok(is_asked.then_some(seen))
    }

    /// Whether all match conditions of a webhook hold. An evaluation error counts as a webhook failure.
    fn conditions_of_hook_hold(
        &self,
        hook: &Tree,
        mutating: bool,
        on: &Attributes<'_>,
        object: Option<&Tree>,
        old: Option<&Tree>,
    ) -> Result<bool, Status> {
        let conditions = hook.items("matchConditions");
        let name = hook.text("name");
        let step = if mutating { "admit" } else { "validating" };
        let labels = [name, "webhook", step, on.operation.as_str()];
        let since = self.clock.elapsed();
        let rights = RequestAuthorizer(on);
        let env = Env { vars: policy::vars(on, object, old), lazy: None, authorizer: Some(&rights) };
        let held = self.conditions_hold(conditions, &env, &mut || self.metrics.hook_match_errors.with(&labels).add(1));
        self.metrics.hook_match_seconds.with(&labels).observe(self.clock.elapsed().saturating_sub(since));
        match held {
            Ok(true) => Ok(true),
            Ok(false) => {
                self.metrics.hook_match_exclusions.with(&labels).add(1);
                Ok(false)
            }
            Err(_) if hook.text("failurePolicy") == "Ignore" => Ok(false),
            Err(why) => Err(on.forbidden(object.unwrap_or(&Tree::Null), why)),
        }
    }

    async fn ask(
        &self,
        on: &Attributes<'_>,
        hook: &Tree,
        seen: &MatchedResource,
        object: Option<&Tree>,
        mutating: bool,
        place: &str,
    ) -> Result<HookMatch, Status> {
        let name = hook.text("name");
        if on.dry_run && !matches!(hook.text("sideEffects"), "None" | "NoneOnDryRun") {
            return Err(Status::bad_request(format!("admission webhook {name:?} does not support dry run")));
        }
        let since = self.clock.elapsed();
        let answer = self.call(on, hook, seen, object, mutating).await;
        let is_ignored = answer.is_err() && hook.text("failurePolicy") == "Ignore";
        self.count_hook(on, (name, mutating), &answer, is_ignored, self.clock.elapsed().saturating_sub(since));
        match answer {
            Ok(verdict) => {
                for (key, value) in &verdict.annotations {
                    audit::annotate(format!("{name}/{key}"), || value.clone());
                }
                Ok(HookMatch::Verdict(verdict))
            }
            Err(CallError { why, .. }) if is_ignored => {
                self.metrics.hook_fail_open.with(&[name, kind_of(mutating)]).add(1);
                tracing::warn!(webhook = name, why, "admission webhook failed; failing open");
                audit::annotate(format!("failed-open.{place}"), || name.to_owned());
                Ok(HookMatch::Nothing)
            }
            Err(CallError { why, .. }) => Err(Status::internal(format!("failed calling webhook {name:?}: {why}"))),
        }
    }

    /// Records one call. An ignored failure is not a rejection.
    fn count_hook(
        &self,
        on: &Attributes<'_>,
        (name, mutating): (&str, bool),
        answer: &Result<AdmissionResponse, CallError>,
        is_ignored: bool,
        took: Duration,
    ) {
        let (kind, operation) = (kind_of(mutating), on.operation.as_str());
        let (error, code) = match answer {
            Ok(AdmissionResponse { denied: Some(status), .. }) => (Some("no_error"), status.code().min(CODE_MAX)),
            Ok(_) => (None, 200),
            Err(failed) => ((!is_ignored).then_some("calling_webhook_error"), failed.code.min(CODE_MAX)),
        };
        let (rejected, code) = (if error.is_some() { "true" } else { "false" }, code.to_string());
        self.metrics.hook_seconds.with(&[name, kind, operation, rejected]).observe(took);
        self.metrics.hook_requests.with(&[name, kind, operation, &code, rejected]).add(1);
        if let Some(error) = error {
            self.metrics.hook_rejections.with(&[name, kind, operation, error, &code]).add(1);
        }
    }

    async fn call(
        &self,
        on: &Attributes<'_>,
        hook: &Tree,
        seen: &MatchedResource,
        object: Option<&Tree>,
        mutating: bool,
    ) -> Result<AdmissionResponse, CallError> {
        let unasked = |why: String| CallError { why: format!("could not create admission objects: {why}"), code: 400 };
        let versions = hook.items("admissionReviewVersions");
        let known = versions.iter().filter_map(Tree::as_str).find(|version| matches!(*version, "v1" | "v1beta1"));
        let version = known
            .ok_or_else(|| unasked("webhook does not accept known AdmissionReview versions (v1, v1beta1)".into()))?;
        let object = self.shown_if_present(on, seen, object).await.map_err(|status| status.message)?;
        let old = self.shown_if_present(on, seen, on.old).await.map_err(|status| status.message)?;
        let uid = rand::uuid(on.rand);
        let request = review::request(on, seen, version, &uid, object.as_ref(), old.as_ref());
        let timeout = hook.int("timeoutSeconds").unwrap_or(TIMEOUT_SECS).clamp(1, 30);
        let empty = Tree::Null;
        let config = hook.get("clientConfig").unwrap_or(&empty);
        let answer = self.caller.post(config, &request, Duration::from_secs(timeout as u64)).await;
        let failed = |error: CallError| CallError { why: format!("failed to call webhook: {}", error.why), ..error };
        let verdict = review::verdict(hook.text("name"), &answer.map_err(failed)?, version, &uid, mutating);
        Ok(verdict.map_err(|why| format!("received invalid webhook response: {why}"))?)
    }

    /// Converts the object to the version that a webhook matches.
    pub(in crate::admission) async fn shown(
        &self,
        on: &Attributes<'_>,
        seen: &MatchedResource,
        object: &Tree,
    ) -> Result<Tree, Status> {
        let mut shown = match on.is_own_kind(object) {
            true if on.resource.is_custom => return self.one_in_version(on.resource, object, &seen.version).await,
            true => {
                let other = self.in_other_group(on, seen);
                encode::in_version(object, other.as_deref().unwrap_or(on.resource), &seen.version).into_owned()
            }
            false => object.clone(),
        };

        // Expressions rely on the fields that are always encoded, such as the counts in a new object's status.
        if let Some(schema) = builtin().kind(shown.text("apiVersion"), shown.text("kind")) {
            fill_zeroes(&mut shown, schema);
        }
        Ok(shown)
    }

    async fn shown_if_present(
        &self,
        on: &Attributes<'_>,
        seen: &MatchedResource,
        object: Option<&Tree>,
    ) -> Result<Option<Tree>, Status> {
        match object {
            Some(object) => self.shown(on, seen, object).await.map(Some),
            None => Ok(None),
        }
    }

    /// The matched resource, if it is not that of the request: two groups serve Events.
    fn in_other_group(&self, on: &Attributes<'_>, seen: &MatchedResource) -> Option<Arc<Resource>> {
        if seen.group == *on.resource.group {
            return None;
        }
        self.registry.find(&seen.group, &seen.version, &seen.resource)
    }

    /// Decodes a patched object like a request body: drops unknown fields, sets defaults and converts it to the
    /// request's working version.
    pub(in crate::admission) async fn decode_mutated(
        &self,
        on: &Attributes<'_>,
        seen: &MatchedResource,
        patched: Tree,
    ) -> Result<Tree, Status> {
        if let Some(schema) = on.special_kind().and_then(|kind| builtin().kind(&kind.api_version(), &kind.kind)) {
            return decode_built_in(&patched, schema);
        }
        if !on.is_own_kind(&patched) {
            return Ok(patched);
        }
        let api_version = patched.text("apiVersion").to_owned();
        if let Some(version) = on.resource.rules.custom().and_then(|rules| rules.version(&api_version)) {
            let mut tree = patched;
            custom::settle(&mut tree, version.schema.props()).map_err(|error| Status::internal(error.to_string()))?;
            return self.one_in_version(on.resource, &tree, on.version).await;
        }
        let other = self.in_other_group(on, seen);
        let resource = other.as_deref().unwrap_or(on.resource);
        let version = resource.version(&seen.version);
        let schema = version.and_then(|version| version.schema.of(builtin()));
        let schema = schema.ok_or_else(|| Status::internal("the resource has no schema"))?;
        let mut tree = decode_built_in(&patched, schema)?;
        resource.rules.default(&mut tree);
        Ok(encode::in_storage(tree, resource))
    }

    async fn one_in_version(&self, resource: &Resource, object: &Tree, version: &str) -> Result<Tree, Status> {
        let wanted = resource.api_version(version);
        if object.text("apiVersion") == wanted {
            return Ok(object.clone());
        }
        let converted = self.convert(resource, vec![object.clone()], &wanted).await?;
        converted.into_iter().next().ok_or_else(|| Status::internal("conversion returned no object"))
    }
}

fn decode_built_in(patched: &Tree, schema: Schema<'_>) -> Result<Tree, Status> {
    let mut tree = decode(&to_json(patched, None), schema).map_err(|error| Status::internal(error.to_string()))?.tree;
    fill(&mut tree, schema);
    Ok(tree)
}

/// All webhooks of one configuration kind, sorted by configuration name.
fn hooks(on: &Attributes<'_>, resource: &str) -> Vec<Hook> {
    let of = |object: &ObjectRef| {
        let configuration = object.key().name().to_owned();
        let specs = object.tree().items("webhooks").to_vec().into_iter();
        specs.map(move |spec| Hook { configuration: configuration.clone(), spec })
    };
    on.list(resource, "").iter().flat_map(of).collect()
}

/// The audit annotation for a call of a mutating webhook.
fn mutation_annotation(hook: &Hook, mutated: bool) -> String {
    let (configuration, name) = (json!(hook.configuration), json!(hook.spec.text("name")));
    format!(r#"{{"configuration":{configuration},"webhook":{name},"mutated":{mutated}}}"#)
}

/// Like [`mutation_annotation`], with the patch.
fn patch_annotation(hook: &Hook, patch: &[u8]) -> String {
    let (configuration, name) = (json!(hook.configuration), json!(hook.spec.text("name")));
    let patch: Tree = serde_json::from_slice(patch).unwrap_or_default();
    format!(r#"{{"configuration":{configuration},"webhook":{name},"patch":{patch},"patchType":"JSONPatch"}}"#)
}

/// A webhook's `type` label in metrics.
fn kind_of(mutating: bool) -> &'static str {
    if mutating { "admit" } else { "validating" }
}

fn present(object: &Tree) -> Option<&Tree> {
    (!object.is_null()).then_some(object)
}
