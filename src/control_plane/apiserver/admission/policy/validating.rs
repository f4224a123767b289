//! ValidatingAdmissionPolicy: evaluates every policy bound to a request and rejects it if one denies it.

use std::collections::BTreeMap;

use super::{RequestAuthorizer, trimmed, vars};
use crate::admission::Attributes;
use crate::admission::webhook::rules;
use crate::audit;
use crate::authz::aggregate;
use crate::pipeline::Api;
use skiff_object::cel::{Budget, Env, OVER_BUDGET, Value};
use skiff_object::status::Cause;
use skiff_object::tree::{Tree, TreePath, json};
use skiff_object::{GroupResource, Gvk, Reason, Status};
use skiff_store::KeyRange;

const POLICIES: &str = "validatingadmissionpolicies.admissionregistration.k8s.io";
const BINDINGS: &str = "validatingadmissionpolicybindings.admissionregistration.k8s.io";
const MESSAGE_BYTES_MAX: usize = 5 * 1024;
/// Longer audit annotations are truncated.
const ANNOTATION_BYTES_MAX: usize = 10 * 1024;
const FAILURE_NOTE: &str = "validation.policy.admission.k8s.io/validation_failure";

/// Why a policy denies a write.
struct Denial {
    reason: String,
    message: String,
    /// Index in the policy's validations.
    index: usize,
}

/// A policy's audit annotations: the distinct values of each key.
type AuditAnnotations = BTreeMap<String, Vec<String>>;

fn take_note(notes: &mut AuditAnnotations, key: &str, value: Option<&str>) {
    let value = value.unwrap_or_default().trim();
    let end = value.floor_char_boundary(ANNOTATION_BYTES_MAX);
    let values = notes.entry(key.to_owned()).or_default();
    if !value.is_empty() && !values.iter().any(|own| own == &value[..end]) {
        values.push(value[..end].to_owned());
    }
}

/// The audit annotation for a failed validation with the `Audit` action.
fn failure_annotation(denial: &Denial, policy: &str, binding: &Tree) -> String {
    let actions = Tree::from(binding.items("spec.validationActions").to_vec());
    let (message, policy, binding) = (json!(denial.message), json!(policy), json!(binding.text("metadata.name")));
    format!(
        r#"[{{"message":{message},"policy":{policy},"binding":{binding},"expressionIndex":{},"validationActions":{actions}}}]"#,
        denial.index
    )
}

/// A configuration error in a policy or its binding.
pub(super) enum Misconfigured {
    Policy(String),
    Binding(String),
}

impl Misconfigured {
    fn binding(why: &str) -> Self {
        Self::Binding(format!("failed to configure binding: {why}"))
    }
}

impl Denial {
    fn of(message: impl Into<String>) -> Self {
        Self { reason: String::new(), message: message.into(), index: 0 }
    }
}

impl Api {
    /// Validates `object` against the policies. It is `None` for a deletion.
    pub(in crate::admission) async fn validate_by_policies(
        &self,
        on: &Attributes<'_>,
        object: Option<&Tree>,
        warnings: &mut Vec<String>,
    ) -> Result<(), Status> {
        let bindings = on.list(BINDINGS, "");
        if bindings.is_empty() || rules::is_exempt(on) {
            return Ok(());
        }
        let bindings: Vec<Tree> = bindings.iter().map(|binding| binding.tree()).collect();
        // Continue after a denial: later policies may add warnings and audit annotations.
        let mut refused = None;
        for policy in on.list(POLICIES, "") {
            let policy = policy.tree();
            let name = policy.text("metadata.name").to_owned();
            let Some(seen) = match_request(self, policy.at("spec.matchConstraints"), on, object)? else { continue };
            let own: Vec<&Tree> = bindings.iter().filter(|binding| binding.text("spec.policyName") == name).collect();
            let mut notes = AuditAnnotations::new();
            for binding in own {
                let restricted = binding.at("spec.matchResources");
                if restricted.is_some() && match_request(self, restricted, on, object)?.is_none() {
                    continue;
                }
                let shown = Box::pin(self.shown_to_policy(on, &seen, object)).await;
                let inputs = shown.and_then(|shown| Ok((shown, self.params(&policy, binding, on)?)));
                let ([object, old], params) = match inputs {
                    Ok(inputs) => inputs,
                    Err(_) if policy.text("spec.failurePolicy") == "Ignore" => continue,
                    Err(why) => {
                        refused = refused.or_else(|| Some(unusable(on, object, &name, binding, &why)));
                        continue;
                    }
                };
                let denials = self.evaluate_policy(&policy, params, on, object.as_ref(), old.as_ref(), &mut notes);
                let denied = self.act_on(denials, &policy, binding, on, object.as_ref(), warnings);
                refused = refused.or(denied);
            }
            for (key, values) in notes {
                audit::annotate(format!("{name}/{key}"), || values.join(", "));
            }
        }
        refused.map_or(Ok(()), Err)
    }

    /// The object and the old object in the version that a policy matches.
    async fn shown_to_policy(
        &self,
        on: &Attributes<'_>,
        seen: &rules::MatchedResource,
        object: Option<&Tree>,
    ) -> Result<[Option<Tree>; 2], Misconfigured> {
        let mut shown = [None, None];
        for (place, object) in shown.iter_mut().zip([object, on.old]) {
            let Some(object) = object else { continue };
            match self.shown(on, seen, object).await {
                Ok(converted) => *place = Some(converted),
                Err(status) => {
                    return Err(Misconfigured::binding(&format!(
                        "failed to convert object version: {}",
                        status.message
                    )));
                }
            }
        }
        Ok(shown)
    }

    fn act_on(
        &self,
        denials: Vec<Denial>,
        policy: &Tree,
        binding: &Tree,
        on: &Attributes<'_>,
        object: Option<&Tree>,
        warnings: &mut Vec<String>,
    ) -> Option<Status> {
        let (policy, name) = (policy.text("metadata.name"), binding.text("metadata.name"));
        let does = |action: &str| binding.items("spec.validationActions").iter().any(|own| own == action);
        if does("Warn") {
            warnings.extend(denials.iter().map(|denial| {
                format!(
                    "Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{name}': {}",
                    denial.message
                )
            }));
        }
        if let Some(denial) = denials.first().filter(|_| does("Audit")) {
            audit::annotate(FAILURE_NOTE, || failure_annotation(denial, policy, binding));
        }
        let denial = denials.into_iter().next().filter(|_| does("Deny"))?;
        let message =
            format!("ValidatingAdmissionPolicy '{policy}' with binding '{name}' denied request: {}", denial.message);
        Some(denied(on, object, &denial.reason, message))
    }

    /// Evaluates a policy for each of its parameters and collects the denials.
    fn evaluate_policy(
        &self,
        policy: &Tree,
        params: Vec<Value>,
        on: &Attributes<'_>,
        object: Option<&Tree>,
        old: Option<&Tree>,
        notes: &mut AuditAnnotations,
    ) -> Vec<Denial> {
        params.into_iter().flat_map(|params| self.run_validations(policy, params, on, object, old, notes)).collect()
    }

    fn run_validations(
        &self,
        policy: &Tree,
        params: Value,
        on: &Attributes<'_>,
        object: Option<&Tree>,
        old: Option<&Tree>,
        notes: &mut AuditAnnotations,
    ) -> Vec<Denial> {
        let fails_open = policy.text("spec.failurePolicy") == "Ignore";
        let failed = |why: String| if fails_open { Vec::new() } else { vec![Denial::of(why)] };
        let mut all = vars(on, object, old);
        all.insert("params".into(), params);
        let rights = RequestAuthorizer(on);
        let budget = Budget::new(Budget::PER_OBJECT);
        match self.conditions_of_policy_hold(policy, &all, &rights) {
            Ok(true) => (),
            Ok(false) => return Vec::new(),
            Err(why) => return failed(why),
        }
        let variables = Variables { api: self, policy, vars: &all, rights: &rights, budget: &budget };
        let lazy = |name: &str| variables.value(name);
        let env = Env { vars: all.clone(), lazy: Some(&lazy), authorizer: Some(&rights) };
        let (mut denials, mut broken) = (Vec::new(), Vec::new());
        for (index, validation) in policy.items("spec.validations").iter().enumerate() {
            let expression = trimmed(validation, "expression");
            match self.evaluate(expression, &env, &budget) {
                Ok(Value::Bool(true)) => (),
                Ok(_) => {
                    broken.push(validation);
                    denials.push(Denial {
                        reason: validation.text("reason").to_owned(),
                        message: String::new(),
                        index,
                    });
                }
                Err(why) if why == OVER_BUDGET => return failed(why),
                Err(why) => denials.extend(failed(evaluation_error(expression, &why))),
            }
        }
        let open = denials.iter_mut().filter(|denial| denial.message.is_empty());
        for (denial, validation) in open.zip(broken) {
            match self.message_of(validation, &env, &budget) {
                Ok(message) => denial.message = message,
                Err(why) => return failed(format!("failed messageExpression: {why}")),
            }
        }
        let budget = Budget::new(Budget::PER_OBJECT);
        for note in policy.items("spec.auditAnnotations") {
            let expression = trimmed(note, "valueExpression");
            match self.evaluate(expression, &env, &budget) {
                Ok(Value::Null) => (),
                Ok(value) if value.str().is_some() => take_note(notes, note.text("key"), value.str()),
                Ok(value) => denials.extend(failed(format!(
                    "valueExpression '{expression}' resulted in unsupported return type: {}. Return type must be either string or null.",
                    value.type_name()
                ))),
                Err(why) if why == OVER_BUDGET => return failed(why),
                Err(why) => denials.extend(failed(evaluation_error(expression, &why))),
            }
        }
        denials
    }

    /// Whether all match conditions of a policy hold.
    pub(super) fn conditions_of_policy_hold(
        &self,
        policy: &Tree,
        vars: &BTreeMap<String, Value>,
        rights: &RequestAuthorizer<'_, '_>,
    ) -> Result<bool, String> {
        let conditions = policy.items("spec.matchConditions");
        let env = Env { vars: vars.clone(), lazy: None, authorizer: Some(rights) };
        self.conditions_hold(conditions, &env, &mut || ())
    }

    /// Whether all `conditions` hold. A false condition takes precedence over errors in others. `failed` is called for
    /// each error.
    pub(in crate::admission) fn conditions_hold(
        &self,
        conditions: &[Tree],
        env: &Env<'_>,
        failed: &mut dyn FnMut(),
    ) -> Result<bool, String> {
        let budget = Budget::new(Budget::OF_CONDITIONS);
        let mut errors = Vec::new();
        for condition in conditions {
            let expression = trimmed(condition, "expression");
            match self.evaluate(expression, env, &budget) {
                Ok(Value::Bool(true)) => (),
                Ok(_) => return Ok(false),
                Err(why) if why == OVER_BUDGET => return Err(why),
                Err(why) => {
                    failed();
                    errors.push(evaluation_error(expression, &why));
                }
            }
        }
        if errors.is_empty() { Ok(true) } else { Err(aggregate(errors)) }
    }

    pub(super) fn evaluate(&self, expression: &str, env: &Env<'_>, budget: &Budget) -> Result<Value, String> {
        match self.programs.get(expression).as_ref() {
            Ok(program) => program.run(env, budget),
            Err(why) => Err(format!("compilation error: {why}")),
        }
    }

    /// The message of a failed validation. Fails if computing it exceeds the cost budget.
    fn message_of(&self, validation: &Tree, env: &Env<'_>, budget: &Budget) -> Result<String, String> {
        let error_message = match trimmed(validation, "messageExpression") {
            "" => None,
            expression => match self.evaluate(expression, env, budget) {
                Err(why) if why == OVER_BUDGET => return Err(why),
                error_message => error_message.ok(),
            },
        };
        let error_message = error_message.as_ref().and_then(Value::str).map(str::trim);
        let error_message =
            error_message.filter(|text| text.len() <= MESSAGE_BYTES_MAX && !text.is_empty() && !text.contains('\n'));
        Ok(match (error_message, trimmed(validation, "message")) {
            (Some(error_message), _) => error_message.to_owned(),
            (None, "") => format!("failed expression: {}", trimmed(validation, "expression")),
            (None, message) => message.to_owned(),
        })
    }

    /// The parameter objects of a binding, or a single `null` for a policy without parameters.
    pub(super) fn params(
        &self,
        policy: &Tree,
        binding: &Tree,
        on: &Attributes<'_>,
    ) -> Result<Vec<Value>, Misconfigured> {
        let Some(kind) = policy.at("spec.paramKind").filter(|kind| kind.is_object()) else {
            return Ok(vec![Value::Null]);
        };
        let Some(reference) = binding.at("spec.paramRef").filter(|reference| reference.is_object()) else {
            return Ok(vec![Value::Null]);
        };
        let gvk = Gvk::of(kind.text("apiVersion"), kind.text("kind"));
        let resource = self.registry.find_kind(&gvk);
        let resource = resource.ok_or_else(|| {
            let Gvk { group, version, kind } = &gvk;
            let why = format!("failed to find resource referenced by paramKind: '{group}/{version}, Kind={kind}'");
            Misconfigured::Policy(format!("failed to configure policy: {why}"))
        })?;
        let stated = reference.text("namespace");
        let namespace = match (resource.is_namespaced(), stated, on.namespace) {
            (false, "", _) => "",
            (false, ..) => {
                return Err(Misconfigured::binding(
                    "paramRef.namespace must not be provided for a cluster-scoped `paramKind`",
                ));
            }
            (true, "", "") => {
                return Err(Misconfigured::binding(
                    "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources",
                ));
            }
            (true, "", own) => own,
            (true, stated, _) => stated,
        };
        let selector = rules::selector(reference, "selector");
        let name = reference.text("name");
        let state = self.state();
        let group = GroupResource::new(&resource.group, &resource.plural);
        let range =
            if namespace.is_empty() { KeyRange::resource(&group) } else { KeyRange::namespace(&group, namespace) };
        let fits = |object: &&skiff_object::ObjectRef| match name {
            "" => selector.matches(&object.meta().labels),
            name => object.key().name() == name,
        };
        let found: Vec<Value> = state.range(&range).filter(fits).map(|object| Value::from(&object.tree())).collect();
        match (found.is_empty(), reference.text("parameterNotFoundAction")) {
            (true, "Deny") => {
                Err(Misconfigured::binding("no params found for policy binding with `Deny` parameterNotFoundAction"))
            }
            _ => Ok(found),
        }
    }
}

/// The message for an evaluation error.
pub(super) fn evaluation_error(expression: &str, why: &str) -> String {
    format!("expression '{expression}' resulted in error: {why}")
}

/// `variables.x`, evaluated on first use.
pub(super) struct Variables<'a, 'b> {
    pub api: &'a Api,
    pub policy: &'a Tree,
    pub vars: &'a BTreeMap<String, Value>,
    pub rights: &'a RequestAuthorizer<'b, 'a>,
    pub budget: &'a Budget,
}

impl Variables<'_, '_> {
    pub fn value(&self, name: &str) -> Option<Result<Value, String>> {
        let variables = self.policy.items("spec.variables");
        let at = variables.iter().position(|variable| variable.text("name") == name)?;
        let expression = trimmed(&variables[at], "expression");
        // A variable can use only earlier ones, which prevents cycles.
        let is_before = |other: &str| variables[..at].iter().any(|variable| variable.text("name") == other);
        let lazy = |other: &str| if is_before(other) { self.value(other) } else { None };
        let env = Env { vars: self.vars.clone(), lazy: Some(&lazy), authorizer: Some(self.rights) };
        Some(self.api.evaluate(expression, &env, self.budget))
    }
}

/// The resource as which the match constraints match a request, if they do.
pub(super) fn match_request(
    api: &Api,
    constraints: Option<&Tree>,
    on: &Attributes<'_>,
    object: Option<&Tree>,
) -> Result<Option<rules::MatchedResource>, Status> {
    let empty = Tree::Null;
    let constraints = constraints.unwrap_or(&empty);
    let policy = constraints.text("matchPolicy");
    // Reviews reach webhooks only, as upstream.
    let is_review = matches!(&*on.resource.group, "authentication.k8s.io" | "authorization.k8s.io");
    if (is_review && !on.resource.is_custom) || !rules::selected(constraints, on, object)? {
        return Ok(None);
    }
    // The path of a creation has no name, but `resourceNames` apply to it too.
    let on = &Attributes { name: on.name_of(object), ..*on };
    if rules::matching(constraints.items("excludeResourceRules"), policy, on, &api.registry).is_some() {
        return Ok(None);
    }
    let wanted = constraints.items("resourceRules");
    if wanted.is_empty() {
        let own = (on.resource.group.to_string(), on.version.to_owned(), on.resource.plural.to_string());
        return Ok(Some(rules::MatchedResource { group: own.0, version: own.1, resource: own.2 }));
    }
    Ok(rules::matching(wanted, policy, on, &api.registry))
}

/// The rejection for a configuration error. The binding's validation actions do not apply.
fn unusable(on: &Attributes<'_>, object: Option<&Tree>, policy: &str, binding: &Tree, why: &Misconfigured) -> Status {
    let message = match why {
        Misconfigured::Policy(why) => format!("ValidatingAdmissionPolicy '{policy}' denied request: {why}"),
        Misconfigured::Binding(why) => {
            let binding = binding.text("metadata.name");
            format!("ValidatingAdmissionPolicy '{policy}' with binding '{binding}' denied request: {why}")
        }
    };
    denied(on, object, "", message)
}

fn denied(on: &Attributes<'_>, object: Option<&Tree>, reason: &str, message: String) -> Status {
    let empty = Tree::Null;
    let mut status = on.forbidden(object.unwrap_or(&empty), &message);
    status.reason = match reason {
        "Unauthorized" => Reason::Unauthorized,
        "Forbidden" => Reason::Forbidden,
        "RequestEntityTooLarge" => Reason::RequestEntityTooLarge,
        _ => Reason::Invalid,
    };
    if let Some(details) = &mut status.details {
        details.causes.push(Cause { message, ..Cause::default() });
    }
    status
}
