//! PodSecurity: enforces the Pod Security Standards that a namespace's labels select.

mod baseline;
mod checks;
mod config;
mod policy;
mod restricted;
mod subject;

use std::collections::BTreeMap;

use super::plugin::Plugin;
use super::{Attributes, Operation};
use crate::audit;
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath};
use skiff_object::{ObjectRef, Status, StringMap};

pub use config::Config;
use policy::{Level, Policy};
use subject::Subject;

/// Pod subresources that cannot change a checked field.
const IGNORED: &[&str] = &["attach", "binding", "eviction", "exec", "log", "portforward", "proxy", "status"];
/// The path of the pod template in each workload kind.
const TEMPLATES: &[(&str, &str)] = &[
    ("cronjobs.batch", "spec.jobTemplate.spec.template"),
    ("daemonsets.apps", "spec.template"),
    ("deployments.apps", "spec.template"),
    ("jobs.batch", "spec.template"),
    ("podtemplates", "template"),
    ("replicasets.apps", "spec.template"),
    ("replicationcontrollers", "spec.template"),
    ("statefulsets.apps", "spec.template"),
];
/// The resources that this plugin checks.
pub const CHECKED_RESOURCES: &[&str] = &{
    const BESIDE: [&str; 2] = ["pods", "namespaces"];
    let mut all = [""; BESIDE.len() + TEMPLATES.len()];
    let mut at = 0;
    while at < all.len() {
        all[at] = if at < BESIDE.len() { BESIDE[at] } else { TEMPLATES[at - BESIDE.len()].0 };
        at += 1;
    }
    all
};
/// Maximum number of existing pods checked when a namespace's policy changes.
const PODS_MAX: usize = 3_000;

pub struct PodSecurity;

impl Plugin for PodSecurity {
    fn validate(&self, on: &Attributes<'_>, object: Option<&Tree>, warnings: &mut Vec<String>) -> Result<(), Status> {
        let Some(object) = object.filter(|_| matches!(on.operation, Operation::Create | Operation::Update)) else {
            return Ok(());
        };
        let template = TEMPLATES.iter().find(|(resource, _)| *resource == on.resource.name.as_str());
        match (on.resource.name.as_str(), template) {
            ("pods", _) if !IGNORED.contains(&on.subresource) && !is_exempt(on, object) => {
                check_pod(on, object, warnings)
            }
            ("namespaces", _) if on.subresource.is_empty() => check_namespace(on, object, warnings),
            (_, Some((_, path))) if on.subresource.is_empty() => {
                if let Some(template) = object.at(path).filter(|template| !is_exempt(on, template)) {
                    let policy = policy_of(on);
                    note(&policy, template);
                    warn(&policy, template, warnings);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

fn policy_of(on: &Attributes<'_>) -> Policy {
    let defaults = &on.config.pod_security.defaults;
    on.get("namespaces", "", on.namespace)
        .map_or(*defaults, |namespace| Policy::of(&namespace.meta().labels, defaults).0)
}

/// Also records the exemption in the audit log.
fn is_exempt(on: &Attributes<'_>, pod: &Tree) -> bool {
    let exemption = on.config.pod_security.exemption(on.namespace, &on.user.name, pod.text("spec.runtimeClassName"));
    exemption.inspect(|reason| audit::annotate("pod-security.kubernetes.io/exempt", || reason.to_string())).is_some()
}

fn check_pod(on: &Attributes<'_>, pod: &Tree, warnings: &mut Vec<String>) -> Result<(), Status> {
    let policy = policy_of(on);
    let is_open = [&policy.enforce, &policy.audit, &policy.warn].iter().all(|mode| mode.level == Level::Privileged);
    if !is_open && on.old.is_some_and(|old| !is_significant(pod, old)) {
        return Ok(());
    }
    audit::annotate("pod-security.kubernetes.io/enforce-policy", || policy.enforce.to_string());
    if is_open {
        return Ok(());
    }
    note(&policy, pod);

    if let Some(violated) = checks::violations(&policy.enforce, &Subject::of(pod)) {
        return Err(on.forbidden(pod, format!("violates PodSecurity \"{}\": {}", policy.enforce, violated.details)));
    }
    warn(&policy, pod, warnings);
    Ok(())
}

/// Adds an audit annotation if an admitted pod violates the `audit` level.
fn note(policy: &Policy, pod: &Tree) {
    if policy.audit.level == Level::Privileged {
        return;
    }
    if let Some(violated) = checks::violations(&policy.audit, &Subject::of(pod)) {
        audit::annotate("pod-security.kubernetes.io/audit-violations", || {
            format!("would violate PodSecurity \"{}\": {}", policy.audit, violated.details)
        });
    }
}

fn warn(policy: &Policy, pod: &Tree, warnings: &mut Vec<String>) {
    if let Some(violated) = checks::violations(&policy.warn, &Subject::of(pod)) {
        warnings.push(format!("would violate PodSecurity \"{}\": {}", policy.warn, violated.details));
    }
}

/// Whether an update adds containers or images that were not checked before.
fn is_significant(new: &Tree, old: &Tree) -> bool {
    let images = |pod: &Tree, list: &str| -> Vec<String> {
        pod.items(list).iter().map(|container| container.text("image").to_owned()).collect()
    };
    let differs = |list: &str| images(new, list) != images(old, list);
    let debug = "spec.ephemeralContainers";
    let before = old.items(debug);
    let is_known = |container: &Tree| {
        before.iter().any(|one| ["name", "image"].iter().all(|field| one.text(field) == container.text(field)))
    };
    differs("spec.containers") || differs("spec.initContainers") || !new.items(debug).iter().all(is_known)
}

fn check_namespace(on: &Attributes<'_>, namespace: &Tree, warnings: &mut Vec<String>) -> Result<(), Status> {
    let (config, name) = (&on.config.pod_security, namespace.text("metadata.name"));
    let labels = |tree: &Tree| -> StringMap {
        let labels = tree.map("metadata.labels").into_iter().flatten();
        labels.filter_map(|(key, value)| Some((key.as_str(), value.as_str()?))).collect()
    };
    let policy = |tree: &Tree| Policy::of(&labels(tree), &config.defaults);
    let (new, wrong) = policy(namespace);
    let (old, wrong_before) = on.old.map(policy).unwrap_or_default();
    if !wrong.is_empty() && wrong != wrong_before {
        let mut errors = FieldErrors::default();
        for (label, value, why) in wrong {
            errors.invalid(format!("metadata.labels[{label}]"), value, why);
        }
        return Err(errors.into_status(&on.kind(), name));
    }
    let relaxed = new.enforce.version == old.enforce.version && new.enforce.level <= old.enforce.level;
    let is_tightened = on.old.is_some() && new.enforce.level != Level::Privileged && !relaxed;
    if config.exemption(name, "", "").is_some() {
        let ignored = new.labelled_modes(&labels(namespace)).join(", ");
        if (on.old.is_none() || is_tightened) && new != config.defaults && !ignored.is_empty() {
            warnings.push(format!(
                "namespace {name:?} is exempt from Pod Security, and the policy ({ignored}) will be ignored"
            ));
        }
    } else if is_tightened {
        warnings.extend(violations_of_pods(&on.list("pods", name), name, &new, config));
    }
    Ok(())
}

/// Warnings for existing pods that violate the policy. Pods with the same violations share one warning.
fn violations_of_pods(pods: &[ObjectRef], namespace: &str, policy: &Policy, config: &Config) -> Vec<String> {
    let mut violated: BTreeMap<String, (String, usize)> = BTreeMap::new();
    for pod in pods.iter().take(PODS_MAX) {
        let tree = pod.tree();
        if config.exemption("", "", tree.text("spec.runtimeClassName")).is_none()
            && let Some(found) = checks::violations(&policy.enforce, &Subject::of(&tree))
        {
            let entry = violated.entry(found.reasons).or_insert_with(|| (pod.key().name().to_owned(), 0));
            entry.1 += 1;
        }
    }
    let mut lines: Vec<String> = violated
        .into_iter()
        .map(|(reasons, (pod, count))| match count {
            1 => format!("{pod}: {reasons}"),
            2 => format!("{pod} (and 1 other pod): {reasons}"),
            more => format!("{pod} (and {} other pods): {reasons}", more - 1),
        })
        .collect();
    lines.sort();
    if !lines.is_empty() {
        let enforce = &policy.enforce;
        let head =
            format!("existing pods in namespace {namespace:?} violate the new PodSecurity enforce level \"{enforce}\"");
        lines.insert(0, head);
    }
    if pods.len() > PODS_MAX {
        let all = pods.len();
        let head =
            format!("new PodSecurity enforce level only checked against the first {PODS_MAX} of {all} existing pods");
        lines.insert(0, head);
    }
    lines
}
