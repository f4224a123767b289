//! MutatingAdmissionPolicy: applies the mutations of every policy bound to a request.
//!
//! Policies run in name order, each on the output of the previous one.

use std::collections::BTreeMap;

use super::validating::{Misconfigured, Variables, evaluation_error, match_request};
use super::{RequestAuthorizer, trimmed, vars};
use crate::admission::Attributes;
use crate::admission::mutation::ReinvocationContext;
use crate::admission::webhook::rules::{self, MatchedResource};
use crate::pipeline::Api;
use skiff_object::cel::{Budget, Env, Key, OVER_BUDGET, Value};
use skiff_object::patch::{self, apply};
use skiff_object::schema::builtin;
use skiff_object::status::Cause;
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{Reason, Status};

const POLICIES: &str = "mutatingadmissionpolicies.admissionregistration.k8s.io";
const BINDINGS: &str = "mutatingadmissionpolicybindings.admissionregistration.k8s.io";

/// A combination of policy, binding and parameter.
struct Invocation {
    /// Indexes of the policy, the binding and the parameter.
    key: (usize, usize, usize),
    params: Value,
    seen: MatchedResource,
}

/// Why a policy rejects a request.
struct Failure {
    message: String,
    /// Whether an expression failed, as opposed to the configuration.
    is_evaluated: bool,
}

impl Failure {
    /// `None` if the failure policy is `Ignore`.
    fn of(policy: &Tree, binding: Option<&Tree>, why: String, is_evaluated: bool) -> Option<Self> {
        let name = policy.text("metadata.name");
        let message = match binding.map(|binding| binding.text("metadata.name")) {
            Some(binding) => format!("policy '{name}' with binding '{binding}' denied request: {why}"),
            None => format!("policy {name:?} denied request: {why}"),
        };
        (policy.text("spec.failurePolicy") != "Ignore").then_some(Self { message, is_evaluated })
    }
}

impl Api {
    /// Applies the policies to `object`. A deletion (`null`) is not mutated.
    ///
    /// All policies run despite failures. The first failure becomes the message, and the others become its causes.
    pub(crate) async fn mutate_by_policies(
        &self,
        on: &Attributes<'_>,
        object: &mut Tree,
        rounds: &mut ReinvocationContext,
    ) -> Result<(), Status> {
        let bindings = on.list(BINDINGS, "");
        if bindings.is_empty() || object.is_null() || rules::is_exempt(on) {
            return Ok(());
        }
        let bindings: Vec<Tree> = bindings.iter().map(|binding| binding.tree()).collect();
        let policies: Vec<Tree> = on.list(POLICIES, "").iter().map(|policy| policy.tree()).collect();
        let (invocations, mut failures) = self.invocations(on, &policies, &bindings, object)?;
        let is_again = rounds.is_again;
        rounds.policies.begin(is_again, object);
        let mut ran = false;
        for invocation in &invocations {
            let (policy, binding) = (&policies[invocation.key.0], &bindings[invocation.key.1]);
            let mut fail = |why| failures.extend(Failure::of(policy, Some(binding), why, true));
            match self.applies(on, policy, invocation, object).await {
                Ok(true) => (),
                Ok(false) => continue,
                Err(why) => {
                    fail(why);
                    continue;
                }
            }
            if !rounds.policies.runs(is_again, invocation.key) {
                continue;
            }
            let before = object.clone();
            for mutation in policy.items("spec.mutations") {
                let shown = self.shown(on, &invocation.seen, object).await?;
                match self.changed(on, policy, mutation, invocation, shown).await {
                    Ok(changed) => {
                        *object = self.decode_mutated(on, &invocation.seen, changed).await?;
                        ran = true;
                    }
                    Err(why) => fail(why),
                }
            }
            if *object != before {
                rounds.policies.changed();
            }
            if policy.text("spec.reinvocationPolicy") == "IfNeeded" {
                rounds.policies.add_reinvocable(invocation.key);
            }
        }
        if ran {
            // Upstream counts every patched object as changed.
            rounds.policies.changed();
            rounds.is_needed = true;
        }
        rounds.policies.end(object);
        if failures.is_empty() { Ok(()) } else { Err(refused(on, object, failures)) }
    }

    fn invocations(
        &self,
        on: &Attributes<'_>,
        policies: &[Tree],
        bindings: &[Tree],
        object: &Tree,
    ) -> Result<(Vec<Invocation>, Vec<Failure>), Status> {
        let (mut invocations, mut failures) = (Vec::new(), Vec::new());
        for (at, policy) in policies.iter().enumerate() {
            let Some(seen) = match_request(self, policy.at("spec.matchConstraints"), on, Some(object))? else {
                continue;
            };
            for (which, binding) in bindings.iter().enumerate() {
                let restricted = binding.at("spec.matchResources");
                if binding.text("spec.policyName") != policy.text("metadata.name")
                    || restricted.is_some() && match_request(self, restricted, on, Some(object))?.is_none()
                {
                    continue;
                }
                match self.params(policy, binding, on) {
                    Ok(all) => {
                        let all = all.into_iter().enumerate();
                        invocations.extend(all.map(|(number, params)| Invocation {
                            key: (at, which, number),
                            params,
                            seen: seen.clone(),
                        }));
                    }
                    Err(Misconfigured::Policy(why)) => {
                        failures.extend(Failure::of(policy, None, why, false));
                        break;
                    }
                    Err(Misconfigured::Binding(why)) => {
                        failures.extend(Failure::of(policy, Some(binding), why, false));
                    }
                }
            }
        }
        Ok((invocations, failures))
    }

    /// Whether the policy's match conditions hold for the current object.
    async fn applies(
        &self,
        on: &Attributes<'_>,
        policy: &Tree,
        invocation: &Invocation,
        object: &Tree,
    ) -> Result<bool, String> {
        if policy.items("spec.matchConditions").is_empty() {
            return Ok(true);
        }
        let shown = self.shown(on, &invocation.seen, object).await.map_err(|status| status.message)?;
        let all = self.vars_of(on, invocation, &shown).await?;
        self.conditions_of_policy_hold(policy, &all, &RequestAuthorizer(on))
    }

    async fn vars_of(
        &self,
        on: &Attributes<'_>,
        invocation: &Invocation,
        object: &Tree,
    ) -> Result<BTreeMap<String, Value>, String> {
        let old = match on.old {
            Some(old) => Some(self.shown(on, &invocation.seen, old).await.map_err(|status| status.message)?),
            None => None,
        };
        let mut all = vars(on, Some(object), old.as_ref());
        all.insert("params".into(), invocation.params.clone());
        Ok(all)
    }

    /// Applies one mutation.
    async fn changed(
        &self,
        on: &Attributes<'_>,
        policy: &Tree,
        mutation: &Tree,
        invocation: &Invocation,
        object: Tree,
    ) -> Result<Tree, String> {
        let all = self.vars_of(on, invocation, &object).await?;
        let outcome = {
            let (rights, budget) = (RequestAuthorizer(on), Budget::new(Budget::PER_OBJECT));
            let variables = Variables { api: self, policy, vars: &all, rights: &rights, budget: &budget };
            let lazy = |name: &str| variables.value(name);
            let env = Env { vars: all.clone(), lazy: Some(&lazy), authorizer: Some(&rights) };
            let expression = match mutation.text("patchType") {
                "JSONPatch" => trimmed(mutation, "jsonPatch.expression"),
                _ => trimmed(mutation, "applyConfiguration.expression"),
            };
            let error_message = |why: String| if why == OVER_BUDGET { why } else { evaluation_error(expression, &why) };
            self.evaluate(expression, &env, &budget).map_err(error_message)?
        };
        match mutation.text("patchType") {
            "JSONPatch" => json_patched(object, &outcome),
            _ => self.configured(on, &invocation.seen, object, &outcome),
        }
    }

    /// Merges an apply configuration into the object.
    fn configured(
        &self,
        on: &Attributes<'_>,
        seen: &MatchedResource,
        object: Tree,
        config: &Value,
    ) -> Result<Tree, String> {
        if !matches!(config, Value::Object(name, _) if name.as_ref() == "Object") {
            return Err("invalid return type: must be Object".into());
        }
        check_names(config, "Object").map_err(|why| format!("type mismatch: {why}"))?;
        let config = config.to_tree().ok_or("the configuration cannot be converted to JSON")?;
        let schema = match on.special_kind() {
            Some(kind) => builtin().kind(&kind.api_version(), &kind.kind),
            None => on.resource.version(&seen.version).ok_or("the resource has no such version")?.schema.of(builtin()),
        };
        let schema = schema.ok_or("the resource has no schema")?;
        let atomics = apply::atomics(&config, schema);
        if !atomics.is_empty() {
            let list = atomics.join(", ");
            let why = format!("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {list}");
            return Err(format!("error applying patch: {why}"));
        }
        Ok(apply::overlaid(&object, &config, schema))
    }
}

/// Applies a list of `JSONPatch{…}`. A failed `test` leaves the object unchanged.
fn json_patched(object: Tree, operations: &Value) -> Result<Tree, String> {
    let Value::List(list) = operations else {
        return Err("type mismatch: JSONPatchType.expression should evaluate to array".into());
    };
    if !list.iter().all(|operation| matches!(operation, Value::Object(name, _) if name.as_ref() == "JSONPatch")) {
        return Err("type mismatch: JSONPatchType.expression should evaluate to array of JSONPatch".into());
    }
    let operations = operations.to_tree().ok_or("the patch cannot be converted to JSON")?;
    let fails_test = |operation: &Tree| {
        operation.text("op") == "test"
            && patch::json::apply(object.clone(), Tree::from(vec![operation.clone()]).to_string().as_bytes()).is_err()
    };
    match patch::json::apply(object.clone(), operations.to_string().as_bytes()) {
        Ok(patched) => Ok(patched.tree),
        Err(_) if operations.as_array().is_some_and(|all| all.iter().any(fails_test)) => Ok(object),
        Err(status) => Err(format!("JSON Patch: {}", status.message)),
    }
}

/// Rejects objects whose type name does not match their field path.
fn check_names(value: &Value, path: &str) -> Result<(), String> {
    let fields = match value {
        Value::Object(name, fields) => {
            if name.as_ref() != path {
                return Err(format!(
                    "unexpected type name {name:?}, expected {path:?}, which matches field name path from root Object type"
                ));
            }
            fields
        }
        Value::List(items) => return items.iter().try_for_each(|item| check_names(item, path)),
        Value::Map(fields) => fields,
        _ => return Ok(()),
    };
    fields.iter().try_for_each(|(key, value)| match key {
        Key::String(key) => check_names(value, &format!("{path}.{key}")),
        _ => Ok(()),
    })
}

/// Upstream responds with 403 for every reason.
fn refused(on: &Attributes<'_>, object: &Tree, failures: Vec<Failure>) -> Status {
    let first = &failures[0];
    let mut status = on.forbidden(object, "");
    (status.message, status.other_code) = (first.message.clone(), Some(403));
    if first.is_evaluated {
        status.reason = Reason::Invalid;
    }
    if let Some(details) = &mut status.details {
        details.causes = failures.into_iter().map(|one| Cause { message: one.message, ..Cause::default() }).collect();
    }
    status
}
