//! Adds what layouts show besides an object's own fields: related objects and computed values.

use std::collections::BTreeMap;

use super::signing_request;
use crate::discovery::qualify;
use crate::prelude::*;
use skiff_object::time::human_duration;
use skiff_object::{Quantity, Timestamp, sums};

const ENDPOINTS_SHOWN_MAX: usize = 3;

/// The user may lack access to related objects, which is only a warning.
pub fn add(cx: &Context, object: &mut Tree) {
    if let Err(error) = try_add(cx, object) {
        eprintln!("Warning: the description is incomplete: {error:#}");
    }
}

pub fn percent(part: Quantity, total: Quantity) -> i64 {
    if total.is_zero() { 0 } else { (part.approximate() / total.approximate() * 100.0) as i64 }
}

/// One row for each resource or URL of RBAC rules, with all its verbs.
pub fn rule_rows(rules: &[Tree]) -> Vec<String> {
    let mut verbs = BTreeMap::<String, Vec<String>>::new();
    for rule in rules {
        // Each subject is its sort key, a line break, and its cells.
        let mut subjects: Vec<_> =
            rule.strings("nonResourceURLs").iter().map(|url| format!("!\n\t[{url}]\t[]")).collect();
        let names = if rule.has("resourceNames") { rule.strings("resourceNames") } else { vec![String::new()] };
        for group in rule.strings("apiGroups") {
            for resource in rule.strings("resources") {
                let (base, subresource) = resource.split_at(resource.find('/').unwrap_or(resource.len()));
                let order = if group.is_empty() { "#" } else { &group };
                subjects.extend(
                    names.iter().map(|name| {
                        format!("{order}]{resource}]\n{}{subresource}\t[]\t[{name}]", qualify(base, &group))
                    }),
                );
            }
        }
        for subject in subjects {
            let known = verbs.entry(subject).or_default();
            for verb in rule.strings("verbs") {
                if !known.contains(&verb) {
                    known.push(verb);
                }
            }
        }
    }
    let mut rows: Vec<_> =
        verbs.iter().map(|(subject, verbs)| format!("{0}]{subject}\t[{0}]", verbs.join(" "))).collect();
    rows.sort();
    rows.iter().filter_map(|row| Some(row.split_once('\n')?.1.to_owned())).collect()
}

fn try_add(cx: &Context, object: &mut Tree) -> Result<()> {
    let own = object.clone();
    match own.kind() {
        "Pod" => pod(object, &own),
        "Node" => node(cx, object)?,
        "Deployment" => {
            for set in select::owned(cx, "replicasets", &own)? {
                let mut template = set.field("spec.template").clone();
                template.remove("metadata.labels", "pod-template-hash");
                let text = format!(
                    "{} ({}/{} replicas created)",
                    set.name(),
                    set.number("status.replicas"),
                    set.number("spec.replicas")
                );
                object
                    .push_at(if template == *own.field("spec.template") { "newSets" } else { "oldSets" }, text.into());
            }
        }
        "ReplicaSet" | "ReplicationController" | "StatefulSet" | "DaemonSet" => {
            for pod in select::owned(cx, "pods", &own)? {
                let path = format!("phases.{}", pod.text("status.phase"));
                object.set(&path, object.number(&path) + 1);
            }
        }
        "Job" => {
            if let [Some(start), Some(end)] =
                ["status.startTime", "status.completionTime"].map(|path| Timestamp::parse(own.text(path)))
            {
                object["duration"] = human_duration(end.secs_since(start)).into();
            }
        }
        "Service" => {
            for port in object.items_mut("spec.ports") {
                port["endpoints"] = endpoints(cx, &own, port.text("name"))?.into();
            }
        }
        "Ingress" => {
            if let Some(default) = object.at_mut("spec.defaultBackend") {
                *default = backend(cx, own.namespace(), default).into();
            }
            for path in object.items_mut("spec.rules").iter_mut().flat_map(|rule| rule.items_mut("http.paths")) {
                path["backend"] = backend(cx, own.namespace(), &path["backend"]).into();
            }
        }
        "PersistentVolumeClaim" => {
            for pod in select::search(cx, "pods", own.namespace(), "", "")? {
                if !pod.find("spec.volumes", "persistentVolumeClaim.claimName", own.name()).is_null() {
                    object.push_at("usedBy", pod.name().into());
                }
            }
        }
        "PersistentVolume" => number(object.items_mut("spec.nodeAffinity.required.nodeSelectorTerms")),
        "NetworkPolicy" => {
            for direction in own.strings("spec.policyTypes") {
                number(object.items_mut(&format!("spec.{}", direction.to_lowercase())));
                object["affects"][direction] = true.into();
            }
        }
        "HorizontalPodAutoscaler" => {
            for (at, metric) in own.items("spec.metrics").iter().enumerate() {
                object.push_at("rows", metric_row(metric, &own["status"]["currentMetrics"][at]).into());
            }
        }
        "CertificateSigningRequest" => signing_request::add(object)?,
        "StorageClass" => object["isDefault"] = own.annotation("storageclass.kubernetes.io/is-default-class").into(),
        "Role" | "ClusterRole" => object["rows"] = rule_rows(own.items("rules")).into(),
        "ResourceQuota" => {
            for (name, hard) in own.field("status.hard").entries() {
                object.push_at("rows", json!({"name": name, "hard": hard, "used": own["status"]["used"][name]}));
            }
        }
        "LimitRange" => {
            for limit in own.items("spec.limits") {
                let mut rows = json!({});
                for (column, amounts) in limit.entries() {
                    for (name, amount) in amounts.entries() {
                        rows[format!("{}\t{name}", limit.text("type"))][column] = amount.clone();
                    }
                }
                object.push_at("limits", json!({"rows": rows}));
            }
        }
        "Namespace" => {
            for resource in ["resourcequotas", "limitranges"] {
                for mut found in select::search(cx, resource, own.name(), "", "")? {
                    try_add(cx, &mut found)?;
                    object.push_at(resource, found);
                }
            }
        }
        _ => (),
    }
    Ok(())
}

fn pod(object: &mut Tree, own: &Tree) {
    object["isTerminating"] = (own.has("metadata.deletionTimestamp") && !pods::is_finished(own)).into();
    for list in ["spec.initContainers", "spec.containers", "spec.ephemeralContainers"] {
        for container in object.items_mut(list) {
            container["status"] = pods::status(own, container.text("name")).clone();
            for source in
                container.items_mut("env").iter_mut().filter_map(|variable| variable.at_mut("valueFrom.fieldRef"))
            {
                if source.text("fieldPath").starts_with("metadata.") {
                    source["value"] = own.show(source.text("fieldPath")).into();
                }
            }
        }
    }
}

fn node(cx: &Context, node: &mut Tree) -> Result<()> {
    let labels = node.field("metadata.labels").entries();
    node["roles"] = labels.iter().filter_map(|(key, _)| key.strip_prefix("node-role.kubernetes.io/")).collect();
    let lease = Item::reference(&cx.resource("leases")?, "kube-node-lease", node.name()).fetch(cx);
    node["lease"] = lease.map_or_else(|error| json!({"error": error.to_string()}), |lease| lease.object);
    let allocatable = node.field("status.allocatable").clone();
    let cells = |amounts: &[sums::Sum; 2], name: &str| {
        let amounts = amounts.each_ref().map(|sum| sum.get(name).copied().unwrap_or(Quantity::ZERO));
        amounts.map(|amount| format!("{amount} ({}%)", percent(amount, allocatable[name].quantity()))).join("\t")
    };
    let mut totals = [sums::Sum::new(), sums::Sum::new()];
    let fields = format!("spec.nodeName={},status.phase!=Succeeded,status.phase!=Failed", node.name());
    for mut pod in select::search(cx, "pods", "", "", &fields)? {
        let mut amounts = [sums::container_requests(&pod["spec"]), sums::container_limits(&pod["spec"])];
        for (at, path) in ["spec.resources.requests", "spec.resources.limits"].into_iter().enumerate() {
            amounts[at].extend(sums::amounts(&pod, path));
            sums::add(&mut amounts[at], &sums::amounts(&pod, "spec.overhead"));
            sums::add(&mut totals[at], &amounts[at]);
        }
        pod["cells"] = ["cpu", "memory"].map(|name| cells(&amounts, name)).join("\t").into();
        node.push_at("pods", pod);
    }
    node["podCount"] = node.items("pods").len().into();
    let usual = ["cpu", "memory", "ephemeral-storage"];
    let others =
        allocatable.entries().into_iter().map(|(name, _)| name).filter(|name| *name != "pods" && !usual.contains(name));
    node["totals"] = usual.into_iter().chain(others).map(|name| format!("{name}\t{}", cells(&totals, name))).collect();
    Ok(())
}

fn endpoints(cx: &Context, service: &Tree, port_name: &str) -> Result<String> {
    let slices = select::search(
        cx,
        "endpointslices",
        service.namespace(),
        &format!("kubernetes.io/service-name={}", service.name()),
        "",
    )?;
    let mut found = Vec::new();
    for slice in &slices {
        let Some(port) = slice.find("ports", "name", port_name).int("port") else { continue };
        let ready = slice.items("endpoints").iter().filter(|endpoint| endpoint.flag("conditions.ready") != Some(false));
        for address in ready.filter_map(|endpoint| endpoint["addresses"][0].as_str()) {
            found.push(if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") });
        }
    }
    Ok(match found.split_at_checked(ENDPOINTS_SHOWN_MAX) {
        _ if slices.is_empty() => "<none>".into(),
        Some((shown, more)) if !more.is_empty() => format!("{} + {} more...", shown.join(","), more.len()),
        _ => found.join(","),
    })
}

fn backend(cx: &Context, namespace: &str, backend: &Tree) -> String {
    let Some(target) = backend.get("service") else { return backend.show("resource") };
    let (key, port) =
        if target.has("port.name") { ("name", target.show("port.name")) } else { ("port", target.show("port.number")) };
    let service = cx
        .resource("services")
        .and_then(|services| Item::reference(&services, namespace, target.text("name")).fetch(cx));
    let found =
        service.and_then(|service| endpoints(cx, &service, service.find("spec.ports", key, &port).text("name")));
    format!("{}:{port} ({})", target.text("name"), found.unwrap_or_else(|error| format!("<error: {error}>")))
}

fn number(items: &mut [Tree]) {
    items.iter_mut().enumerate().for_each(|(at, item)| item["index"] = at.into());
}

/// The name of an autoscaler's metric, its current value and its target.
fn metric_row(metric: &Tree, status: &Tree) -> String {
    let Some((kind, source)) = metric.entries().into_iter().find(|(_, source)| source.is_object()) else {
        return String::new();
    };
    let (name, target, current) =
        (or(source.text("name"), source.text("metric.name")), &source["target"], &status[kind]["current"]);
    let (field, label) =
        if target.has("averageValue") { ("averageValue", "average value") } else { ("value", "value") };
    let title = match kind {
        "resource" => format!("resource {name} on pods"),
        "containerResource" => format!("resource {name} of container {} on pods", source["container"]),
        "pods" => format!("{name:?} on pods"),
        "object" => format!(
            "{name:?} on {}/{} (target {label})",
            source.text("describedObject.kind"),
            source.text("describedObject.name")
        ),
        _ => format!("{name:?} (target {label})"),
    };
    let Some(percent) = target.int("averageUtilization") else {
        return format!("{title}:\t{} / {}", or(current.text(field), "<unknown>"), target.text(field));
    };
    let used = current
        .int("averageUtilization")
        .map_or("<unknown>".into(), |used| format!("{used}% ({})", current.text("averageValue")));
    format!("{title}  (as a percentage of request):\t{used} / {percent}%")
}
