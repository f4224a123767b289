//! The `resize` subresource: changes CPU and memory of containers.

use crate::check::{Field, at};
use crate::defaults::each;
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath, json};

use super::update::put_back;
use skiff_object::sums::qos_class;

/// Resets all fields that a resize cannot change. Added, removed, renamed or reordered containers are kept as they are:
/// validation rejects them.
pub fn prepare(new: &mut Tree, old: &Tree) {
    const LISTS: [&str; 2] = ["spec.containers", "spec.initContainers"];
    if LISTS.iter().any(|list| new.items(list).len() != old.items(list).len()) {
        return;
    }
    let asked = new.get("spec").cloned().unwrap_or_default();
    for field in ["spec", "status"] {
        put_back(new, old, field);
    }
    for field in ["labels", "annotations", "finalizers", "ownerReferences"] {
        put_back(&mut new["metadata"], at(old, "metadata"), field);
    }
    put_back(&mut new["spec"], &asked, "resources");
    for path in LISTS {
        let containers = asked.items(&path["spec.".len()..]);
        let mut names = containers.iter().zip(old.items(path));
        if !names.all(|(mine, other)| mine.get("name") == other.get("name")) {
            new.set(path, containers.to_vec());
            continue;
        }
        let mut wanted = containers.iter();
        each(new, path, |container| {
            let wanted = wanted.next().unwrap_or(&Tree::Null);
            put_back(container, wanted, "resources");
            put_back(container, wanted, "resizePolicy");
        });
    }
}

pub fn check(new: &Tree, old: &Tree, errors: &mut FieldErrors) {
    let spec = Field::root(new).child("spec");
    let before = at(old, "spec");
    let refuse_all = |detail: &str, errors: &mut FieldErrors| {
        *errors = FieldErrors::default();
        errors.forbidden("", detail);
    };
    if old.at("metadata.annotations").is_some_and(|map| map.get(super::annotations::MIRROR).is_some()) {
        return refuse_all("static pods cannot be resized", errors);
    }
    if old.text("spec.os.name") == "windows" {
        return refuse_all("windows pods cannot be resized", errors);
    }
    let class = old.text("status.qosClass");
    if qos_class(spec.value) != (if class.is_empty() { qos_class(before) } else { class }) {
        errors.invalid(&*spec.path, class, "Pod QOS Class may not change as a result of resizing");
    }
    let running = old.items("status.containerStatuses").iter().find(|status| status.has("state.running"));
    if running.is_some_and(|status| !status.has("resources")) {
        spec.forbidden(errors, "Pod running on node without support for resize");
    }
    check_pod_level(&spec, before, errors);
    if !old.items("status.nodeAllocatableResourceClaimStatuses").is_empty() {
        spec.forbidden(errors, "pods with node allocatable resource claims cannot be resized");
    }
    if !check_order(&spec, before, errors) {
        return;
    }
    for list in ["initContainers", "containers"] {
        for (container, before) in spec.child(list).items().zip(before.items(list)) {
            check_removed(&container.child("resources"), at(before, "resources"), "resource", errors);
        }
    }
    check_only_amounts(&spec, before, errors);
}

/// Validates pod-level resources.
fn check_pod_level(spec: &Field, old: &Tree, errors: &mut FieldErrors) {
    let is_set = |spec: &Tree| ["requests", "limits"].iter().any(|kind| is_filled(spec, &format!("resources.{kind}")));
    if !is_set(spec.value) && !is_set(old) {
        return;
    }
    let resources = spec.child("resources");
    if old.has("resources") {
        if !resources.exists() {
            return resources.forbidden(errors, "pod-level resources cannot be removed");
        }
        check_removed(&resources, at(old, "resources"), "pod-level resource", errors);
    }
    let mut rest = spec.value.clone();
    restore(&mut rest, old);
    if rest.get("resources") != old.get("resources") {
        spec.forbidden(errors, "only cpu and memory resources are mutable at pod-level");
    }
}

fn is_filled(tree: &Tree, path: &str) -> bool {
    tree.map(path).is_some_and(|map| !map.is_empty())
}

fn check_order(spec: &Field, old: &Tree, errors: &mut FieldErrors) -> bool {
    let count = errors.count();
    for list in ["containers", "initContainers"] {
        let containers = spec.child(list);
        if containers.len() != old.items(list).len() {
            containers.forbidden(errors, format!("{list} may not be added or removed on resize"));
            continue;
        }
        for (container, old) in containers.items().zip(old.items(list)) {
            if container.text("name") != old.text("name") {
                let detail = format!("{list} may not be renamed or reordered on resize");
                container.child("name").forbidden(errors, detail);
            }
        }
    }
    errors.count() == count
}

fn check_removed(resources: &Field, old: &Tree, what: &str, errors: &mut FieldErrors) {
    for kind in ["requests", "limits"] {
        let list = resources.child(kind);
        if old.map(kind).is_some_and(|old| old.keys().any(|resource| !list.key(resource).exists())) {
            list.forbidden(errors, format!("{what} {kind} cannot be removed"));
        }
    }
}

fn check_only_amounts(spec: &Field, old: &Tree, errors: &mut FieldErrors) {
    let mut rest = spec.value.clone();
    let detail = "only cpu and memory resources are mutable";
    for list in ["containers", "initContainers"] {
        for (index, before) in old.items(list).iter().enumerate() {
            let Some(mine) = rest.get_mut(list).and_then(|containers| containers.get_mut(index)) else { continue };
            let is_changed = mine != before;
            restore(mine, before);
            mine.unset("resources.claims"); // upstream does not resize containers with claims
            let place = spec.child(list).index(index);
            match list {
                _ if mine == before => (),
                "containers" => spec.forbidden(errors, detail),
                _ => {
                    place.forbidden(errors, "only cpu and memory resources for init or sidecar containers are mutable");
                }
            }
            if list == "initContainers" && is_changed && before.text("restartPolicy") != "Always" {
                let restarts = place.child("resizePolicy");
                for _ in restarts.items().filter(|policy| policy.text("restartPolicy") == "RestartContainer") {
                    let why = "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
                    place.forbidden(errors, why);
                }
            }
        }
    }
    restore(&mut rest, old);
    if errors.is_empty() && &rest != old {
        spec.forbidden(errors, detail);
    }
}

/// Resets CPU and memory in `resources` to the old values.
fn restore(new: &mut Tree, old: &Tree) {
    for kind in ["requests", "limits"] {
        for name in ["cpu", "memory"] {
            let before = at(old, &format!("resources.{kind}")).get(name).cloned();
            match before {
                Some(value) => {
                    new.set(&format!("resources.{kind}"), at(new, &format!("resources.{kind}")).clone());
                    if !new.at(&format!("resources.{kind}")).is_some_and(Tree::is_object) {
                        new.set(&format!("resources.{kind}"), json!({}));
                    }
                    new.set(&format!("resources.{kind}.{name}"), value);
                }
                None => {
                    new.unset(&format!("resources.{kind}.{name}"));
                }
            }
        }
        let path = format!("resources.{kind}");
        if new.map(&path).is_some_and(|map| map.is_empty()) && !old.has(&path) {
            new.unset(&path);
        }
    }
    if !old.has("resources") && new.map("resources").is_some_and(|map| map.is_empty()) {
        put_back(new, old, "resources");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(names: [&str; 2], cpu: &str) -> Tree {
        let container = |name: &str| json!({"name": name, "resources": {"requests": {"cpu": cpu, "memory": "1Mi"}}});
        let containers: Vec<Tree> = names.into_iter().map(container).collect();
        json!({"metadata": {"name": "p"}, "spec": {"containers": containers}, "status": {"qosClass": "Burstable"}})
    }

    fn resized(mut new: Tree, old: &Tree) -> (Tree, Vec<String>) {
        prepare(&mut new, old);
        let mut errors = FieldErrors::default();
        check(&new, old, &mut errors);
        (new, errors.list.iter().map(|error| format!("{}: {}", error.field, error.body)).collect())
    }

    #[test]
    fn a_resize_changes_resources_but_cannot_reorder_containers() {
        let old = pod(["a", "b"], "1");
        assert_eq!(resized(pod(["a", "b"], "2"), &old), (pod(["a", "b"], "2"), Vec::new()));
        let (_, errors) = resized(pod(["b", "a"], "1"), &old);
        let why = "Forbidden: containers may not be renamed or reordered on resize";
        assert_eq!(errors, [0, 1].map(|at| format!("spec.containers[{at}].name: {why}")));
    }

    #[test]
    fn a_resize_ignores_labels_and_cannot_remove_resources() {
        let old = pod(["a", "b"], "1");
        let mut new = old.clone();
        new.set("metadata.labels", json!({"a": "b"}));
        new.unset("spec.containers");
        new.set("spec.containers", json!([{"name": "a", "resources": {"requests": {"cpu": "1"}}}, {"name": "b"}]));
        let (new, errors) = resized(new, &old);
        assert!(!new.has("metadata.labels"));
        assert_eq!(errors.len(), 2, "{errors:?}");
    }
}
