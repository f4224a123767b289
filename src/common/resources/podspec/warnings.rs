//! Warnings about valid pod specs that are probably mistakes.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::{Field, at};
use crate::node_labels;
use crate::quantities::amount;
use crate::{claims, ip};
use skiff_object::names;
use skiff_object::quote::Quoted;
use skiff_object::tree::{Tree, TreePath};

use super::{annotations, each_container, overlaps};

/// Maximum number of entries that are compared with each other. Each pair can cause a warning.
pub(crate) const COMPARED_MAX: usize = 100;
/// No further pairs are compared after this number of warnings, which is more than a response shows.
pub(crate) const WARNINGS_MAX: usize = 200;

/// Warnings about a new pod.
pub fn of_pod(pod: &Tree) -> Vec<String> {
    let mut warnings = annotations::app_armor_warnings(pod);
    warnings.extend(of_name(pod, "the Pod's hostname"));
    warnings.extend(of_spec(&Field::root(pod), true));
    warnings
}

/// Warnings about the template at `path`, for new objects and new generations.
pub(crate) fn of_template(new: &Tree, old: Option<&Tree>, path: &str) -> Vec<String> {
    const GENERATION: &str = "metadata.generation";
    let is_same = old.is_some_and(|old| at(old, GENERATION) == at(new, GENERATION));
    if is_same { Vec::new() } else { of_spec(&Field::root(new).child(path), false) }
}

/// Like [`of_template`], and about the name of a new object, from which pod names derive.
pub(crate) fn of_workload(new: &Tree, old: Option<&Tree>, path: &str) -> Vec<String> {
    let mut warnings: Vec<String> =
        if old.is_none() { of_name(new, "Pod names and hostnames").into_iter().collect() } else { Vec::new() };
    warnings.extend(of_template(new, old, path));
    warnings
}

fn of_name(object: &Tree, used_in: &str) -> Option<String> {
    let messages = names::is_dns1123_label(object.text("metadata.name"));
    (!messages.is_empty()).then(|| {
        format!(
            "metadata.name: this is used in {used_in}, which can result in surprising behavior; a DNS label is \
             recommended: [{}]",
            messages.join(" ")
        )
    })
}

/// `pod` is a pod or a pod template.
fn of_spec(pod: &Field, is_pod: bool) -> Vec<String> {
    let spec = pod.child("spec");
    let mut warnings = Vec::new();
    for (key, place) in spec.child("nodeSelector").entries() {
        warnings.extend(node_labels::deprecation(key).map(|advice| format!("{}: {advice}", place.path)));
    }
    node_affinity(&spec, &mut warnings);
    spreading(&spec, &mut warnings);
    old_annotations(pod, &mut warnings);
    volumes(&spec, &mut warnings);
    repeated(&spec.child("hostAliases"), "ip", &mut warnings);
    repeated(&spec.child("imagePullSecrets"), "name", &mut warnings);
    for secret in spec.child("imagePullSecrets").items().filter(|secret| secret.text("name").is_empty()) {
        warnings.push(format!("{}: invalid empty name \"\"", secret.path_to("name")));
    }
    for resource in BYTES {
        fractional_bytes(&spec.child("overhead").key(resource), &mut warnings);
    }
    annotations::warn_of_seccomp(pod, &mut warnings);
    for container in each_container(&spec) {
        annotations::warn_of_profiles(pod, &container, is_pod, &mut warnings);
        for resource in BYTES {
            for kind in ["limits", "requests"] {
                fractional_bytes(&container.child("resources").child(kind).key(resource), &mut warnings);
            }
        }
        variables(&container, &mut warnings);
    }
    ports(&spec, &mut warnings);
    if spec.value.int("terminationGracePeriodSeconds").is_some_and(|seconds| seconds < 0) {
        let path = spec.path_to("terminationGracePeriodSeconds");
        warnings.push(format!("{path}: must be >= 0; negative values are invalid and will be treated as 1"));
    }
    pod_affinity(&spec, &mut warnings);
    let servers = spec.child("dnsConfig.nameservers").items();
    let hosts = spec.child("hostAliases").items().map(|alias| alias.child("ip"));
    warnings.extend(servers.chain(hosts).filter_map(|address| ip::warning(&address)));
    warnings
}

/// Resources measured in bytes.
const BYTES: &[&str] = &["memory", "ephemeral-storage"];

/// Warns about fractional bytes.
pub(crate) fn fractional_bytes(place: &Field, warnings: &mut Vec<String>) {
    if place.exists() && !amount(place.value).is_whole() {
        warnings.push(format!(
            "{}: fractional byte value {:?} is invalid, must be an integer",
            place.path,
            place.str()
        ));
    }
}

fn node_affinity(spec: &Field, warnings: &mut Vec<String>) {
    let affinity = spec.child("affinity.nodeAffinity");
    for term in affinity.child("requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms").items() {
        node_labels::warn_of_term(&term, false, warnings);
    }
    for term in affinity.child("preferredDuringSchedulingIgnoredDuringExecution").items() {
        node_labels::warn_of_term(&term.child("preference"), true, warnings);
    }
}

const NO_SELECTOR: &str = "a null labelSelector results in matching no pod";

fn spreading(spec: &Field, warnings: &mut Vec<String>) {
    for constraint in spec.child("topologySpreadConstraints").items() {
        let key = constraint.child("topologyKey");
        if let Some(advice) = node_labels::deprecation(key.str()) {
            warnings.push(format!("{}: {} is {advice}", key.path, key.str()));
        }
        if !constraint.has("labelSelector") {
            warnings.push(format!("{}: {NO_SELECTOR}", constraint.path_to("labelSelector")));
        }
    }
}

fn pod_affinity(spec: &Field, warnings: &mut Vec<String>) {
    for kind in ["podAffinity", "podAntiAffinity"] {
        let affinity = spec.child("affinity").child(kind);
        let required = affinity.child("requiredDuringSchedulingIgnoredDuringExecution").items();
        let preferred = affinity.child("preferredDuringSchedulingIgnoredDuringExecution").items();
        for term in required.chain(preferred.map(|term| term.child("podAffinityTerm"))) {
            if !term.has("labelSelector") {
                warnings.push(format!("{}: {NO_SELECTOR}", term.path_to("labelSelector")));
            }
        }
    }
}

fn old_annotations(pod: &Field, warnings: &mut Vec<String>) {
    const OLD: &[(&str, &str)] = &[
        (
            "scheduler.alpha.kubernetes.io/critical-pod",
            "non-functional in v1.16+; use the \"priorityClassName\" field instead",
        ),
        ("security.alpha.kubernetes.io/sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
        ("security.alpha.kubernetes.io/unsafe-sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
    ];
    let annotations = pod.child("metadata.annotations");
    for (key, advice) in OLD {
        let place = annotations.key(key);
        if place.exists() {
            warnings.push(format!("{}: {advice}", place.path));
        }
    }
}

fn volumes(spec: &Field, warnings: &mut Vec<String>) {
    /// Deprecated fields, their names in warnings, and the status of each.
    const REMOVED: &[(&str, &str, &str)] = &[
        ("photonPersistentDisk", "photonPersistentDisk", "deprecated in v1.11, non-functional in v1.16+"),
        ("gitRepo", "gitRepo", "deprecated in v1.11, and disabled by default in v1.33+"),
        ("scaleIO", "scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
        ("flocker", "flocker", "deprecated in v1.22, non-functional in v1.25+"),
        ("storageos", "storageOS", "deprecated in v1.22, non-functional in v1.25+"),
        ("quobyte", "quobyte", "deprecated in v1.22, non-functional in v1.25+"),
        ("glusterfs", "glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
        ("ephemeral", "", ""),
        ("cephfs", "cephfs", "deprecated in v1.28, non-functional in v1.31+"),
        ("rbd", "rbd", "deprecated in v1.28, non-functional in v1.31+"),
    ];
    for volume in spec.child("volumes").items() {
        for (field, shown, advice) in REMOVED.iter().filter(|(field, _, _)| volume.has(field)) {
            match *field {
                "ephemeral" => claims::warn_of_spec(&volume.child("ephemeral.volumeClaimTemplate.spec"), warnings),
                _ => warnings.push(format!("{}: {advice}", volume.path_to(shown))),
            }
        }
    }
    spec.child("volumes").items().for_each(|volume| overlaps::warn(volume.value, warnings));
}

/// Warns about list elements with the same value of a field.
fn repeated(list: &Field, field: &str, warnings: &mut Vec<String>) {
    let mut seen = BTreeSet::new();
    for place in list.items().map(|item| item.child(field)) {
        if !seen.insert(place.str()) {
            warnings.push(format!("{}: duplicate {field} {}", place.path, Quoted(place.str())));
        }
    }
}

/// Warns about variables that hide an earlier one without referring to its value.
fn variables(container: &Field, warnings: &mut Vec<String>) {
    let mut seen = BTreeSet::new();
    for variable in container.child("env").items() {
        let (name, value) = (variable.text("name"), variable.text("value"));
        let reference = format!("$({name})");
        let hides = variable.has("valueFrom") || value == reference || !value.contains(&reference);
        if !seen.insert(name) && hides {
            let name = Quoted(name);
            let detail = format!("hides previous definition of {name}, which may be dropped when using apply");
            warnings.push(format!("{}: {detail}", variable.path));
        }
    }
}

/// Warns about conflicting ports of the pod's containers.
fn ports(spec: &Field, warnings: &mut Vec<String>) {
    let number = |port: &Field, field: &str| port.value.int(field).unwrap_or(0);
    let mut seen: BTreeMap<(i64, &str), Vec<Field>> = BTreeMap::new();
    for port in each_container(spec).flat_map(|container| container.child("ports").items()) {
        let (host, ip) = (number(&port, "hostPort"), port.text("hostIP"));
        let (own, protocol) = (number(&port, "containerPort"), port.text("protocol"));
        if !ip.is_empty() && host == 0 {
            let name = port.text("name");
            let shown = format!("{{Name:{name} HostPort:0 ContainerPort:{own} Protocol:{protocol} HostIP:{ip}}}");
            warnings.push(format!("{}: hostIP set without hostPort: {shown}", port.path));
        }
        let others = seen.entry((own, protocol)).or_default();
        let compared = if warnings.len() < WARNINGS_MAX { COMPARED_MAX } else { 0 };
        for other in others.iter().take(compared) {
            let (their_host, their_ip) = (number(other, "hostPort"), other.text("hostIP"));
            let how = match () {
                () if ip == their_ip && host == their_host => "duplicate port definition",
                () if host == 0 || their_host == 0 => "overlapping port definition",
                () if host == their_host && ip.is_empty() != their_ip.is_empty() => {
                    "dangerously ambiguous port definition"
                }
                () => continue,
            };
            warnings.push(format!("{}: {how} with {}", port.path, other.path));
        }
        others.push(port);
    }
    let mut names: BTreeMap<&str, Field> = BTreeMap::new();
    for port in each_container(spec).flat_map(|container| container.child("ports").items()) {
        let name = port.text("name");
        match names.get(name) {
            _ if name.is_empty() => (),
            Some(other) => warnings.push(format!(
                "{}: duplicate port name {} with {other}, services and probes that select ports by name will use {other}",
                port.path,
                Quoted(name),
                other = other.path
            )),
            None => drop(names.insert(name, port)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_about_pairs_do_not_grow_quadratically() {
        use skiff_object::tree::json;
        let ports = vec![json!({"containerPort": 80}); 2000];
        let volume = json!({"name": "v", "configMap": {"items": vec![json!({"path": "a"}); 2000]}});

        for spec in [json!({"containers": [{"ports": ports}]}), json!({"volumes": [volume]})] {
            let warnings = of_pod(&json!({"metadata": {"name": "p"}, "spec": spec}));
            assert!((WARNINGS_MAX..=WARNINGS_MAX + COMPARED_MAX).contains(&warnings.len()));
        }
    }
}
