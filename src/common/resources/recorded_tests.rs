//! Replays recorded requests without a server: decodes, defaults, validates and compares with upstream's responses.
//!
//! Cases come from `fidelity/cases` in the folder that `SKIFF_UPSTREAM` names.
//! Only creates are replayed, and responses are compared without what admission or other objects
//! contribute; `tests/upstream/fidelity` replays everything against a server.

use std::path::PathBuf;

use skiff_object::schema;
use skiff_object::tree::{Tree, TreePath};

use super::path::{collect_errors, with_lazy_paths};
use super::{Registry, Resource, meta};

/// Minimum number of equal responses; never lowered.
const SAME_MIN: usize = 660;

/// Result of a create.
enum Outcome {
    Created {
        object: Tree,
        warnings: Vec<String>,
    },
    Invalid(Tree),
    /// Rejected by the decoder.
    Undecodable,
}

fn cases() -> PathBuf {
    skiff_base::test_upstream::path("fidelity/cases")
}

/// Parses `/api/v1/namespaces/${ns}/pods?dryRun=All`.
fn target(path: &str) -> Option<(String, String, String, Option<String>)> {
    let path = path.split('?').next()?;
    let parts: Vec<&str> = path.trim_start_matches('/').split('/').collect();
    let (group, version, rest) = match parts.as_slice() {
        ["api", version, rest @ ..] => ("", *version, rest),
        ["apis", group, version, rest @ ..] => (*group, *version, rest),
        _ => return None,
    };
    let owned = |group: &str, plural: &str, ns: Option<&str>| {
        Some((group.to_owned(), version.to_owned(), plural.to_owned(), ns.map(str::to_owned)))
    };
    match rest {
        ["namespaces", namespace, plural] => owned(group, plural, Some(namespace)),
        [plural] => owned(group, plural, None),
        _ => None,
    }
}

fn create(resource: &Resource, version: &str, namespace: Option<&str>, body: &Tree) -> Outcome {
    let types = schema::builtin();
    let of = |version: &str| resource.version(version).and_then(|v| v.schema.of(types)).expect("a known type");
    let bytes = serde_json::to_vec(body).unwrap_or_default();
    let Ok(decoded) = schema::decode(&bytes, of(version)) else { return Outcome::Undecodable };
    let mut tree = decoded.tree;
    let asked = resource.api_version(version);
    let storage = types.kind(&resource.storage, &resource.kind).expect("a known storage type");
    schema::fill(&mut tree, of(version));
    if asked != *resource.storage {
        tree = resource.rules.convert(tree, &asked, &resource.storage);
    }
    schema::fill(&mut tree, storage);
    let labels = tree.at("metadata.labels").cloned();
    resource.rules.default(&mut tree);
    let shares_labels = labels.is_none() && tree.has("metadata.labels");
    schema::fill(&mut tree, storage);
    for field in ["deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"] {
        tree.unset(&format!("metadata.{field}"));
    }
    tree.set("metadata.creationTimestamp", "<time>");
    tree.set("metadata.uid", "uid-1");
    if let Some(namespace) = namespace {
        tree.set_default("metadata.namespace", namespace);
    }
    if tree.text("metadata.name").is_empty() && !tree.text("metadata.generateName").is_empty() {
        let name = format!("{}xxxxx", tree.text("metadata.generateName"));
        tree.set("metadata.name", name);
    }
    if resource.rules.has_generation() {
        tree.set("metadata.generation", 1);
    }
    if resource.version(version).is_some_and(|v| v.has_status()) && !resource.rules.keeps_status() {
        tree.unset("status");
    }
    resource.rules.prepare_create(&mut tree);
    if shares_labels {
        let labels = tree.at("spec.template.metadata.labels").cloned().unwrap_or_default();
        tree.set("metadata.labels", labels);
    }
    schema::fill(&mut tree, storage);
    if resource.kind == "Pod" && tree.text("spec.serviceAccountName").is_empty() {
        tree.set("spec.serviceAccountName", "default");
        tree.set("spec.serviceAccount", "default");
    }
    let errors = collect_errors(|errors| {
        meta::check_object(resource, &tree, None, errors);
    });
    if !errors.is_empty() {
        let status = errors.into_status(&resource.error_gvk(version), tree.text("metadata.name"));
        return Outcome::Invalid(status.to_json());
    }
    let warnings = with_lazy_paths(|| resource.rules.warnings(&tree, None));
    let mut object =
        if asked == *resource.storage { tree } else { resource.rules.convert(tree, &resource.storage, &asked) };
    schema::fill(&mut object, of(version));
    object.set("apiVersion", asked);
    object.set("kind", &*resource.kind);
    Outcome::Created { object, warnings }
}

/// Removes fields that admission and the registry set.
fn comparable(mut object: Tree) -> Tree {
    for path in ["metadata.managedFields", "metadata.resourceVersion", "metadata.uid", "metadata.creationTimestamp"] {
        object.unset(path);
    }
    if let Some(finalizers) = object.at_mut("metadata.finalizers").and_then(Tree::as_array_mut) {
        finalizers.retain(|finalizer| !finalizer.as_str().is_some_and(|name| name.ends_with("-protection")));
    }
    if object.text("kind") == "Node" {
        object.unset("spec.taints");
    }
    if object.text("kind") == "CertificateSigningRequest" {
        for field in ["username", "groups", "extra", "uid"] {
            object.unset(&format!("spec.{field}"));
        }
    }
    if object.text("kind") == "Pod" {
        for field in ["tolerations", "priority", "preemptionPolicy", "serviceAccount", "serviceAccountName"] {
            object.unset(&format!("spec.{field}"));
        }
    }
    if object.text("kind") == "Service" {
        for field in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy", "healthCheckNodePort"] {
            object.unset(&format!("spec.{field}"));
        }
        for port in object.at_mut("spec.ports").and_then(Tree::as_array_mut).into_iter().flatten() {
            port.unset("nodePort");
        }
    }
    without_empty(object)
}

/// Removes `null`s and empty maps and lists, which depend on the encoding.
fn without_empty(tree: Tree) -> Tree {
    match tree {
        Tree::Object(map) => Tree::Object(
            map.into_iter()
                .map(|(key, value)| (key, without_empty(value)))
                .filter(|(_, value)| !is_nothing(value))
                .collect(),
        ),
        Tree::Array(items) => Tree::Array(items.into_iter().map(without_empty).collect()),
        other => other,
    }
}

fn is_nothing(value: &Tree) -> bool {
    match value {
        Tree::Null => true,
        Tree::Object(map) => map.is_empty(),
        Tree::Array(items) => items.is_empty(),
        Tree::String(text) => text.is_empty(),
        _ => false,
    }
}

fn difference(ours: &Tree, theirs: &Tree) -> Option<String> {
    match (ours, theirs) {
        (Tree::Object(a), Tree::Object(b)) => a.keys().chain(b.keys()).find_map(|key| {
            let (a, b) = (a.get(key).unwrap_or(&Tree::Null), b.get(key).unwrap_or(&Tree::Null));
            difference(a, b).map(|rest| format!("{key}.{rest}"))
        }),
        (Tree::Array(a), Tree::Array(b)) if a.len() == b.len() => {
            a.iter().zip(b).enumerate().find_map(|(at, (a, b))| Some(format!("[{at}].{}", difference(a, b)?)))
        }
        _ => (ours != theirs).then(|| format!(" ours {ours} theirs {theirs}")),
    }
}

/// `None` if the step cannot be replayed here, otherwise the first difference.
fn replay(registry: &Registry, step: &Tree) -> Option<Option<String>> {
    let known = |key: &str| step.get(key).is_none();
    if step.text("method") != "POST" || !step.get("body")?.is_object() || !known("wait") || !known("auth") {
        return None;
    }
    if step.text("compare") == "none" || step.has("headers.Content-Type") {
        return None;
    }
    let (group, version, plural, namespace) = target(step.text("path"))?;
    let resource = registry.find(&group, &version, &plural)?;
    if !resource.verbs.is_stored() || namespace.is_some() != resource.is_namespaced() {
        return None;
    }
    let expected = step.at("expect.body")?;
    let code = step.int("expect.status")?;
    if expected.get("kind").is_some_and(|kind| kind == "Status") && code != 422 {
        return None;
    }
    if !matches!(code, 201 | 422) || step.get("keep").is_some_and(|keep| !keep.is_null()) {
        return None;
    }
    let expected_warnings: Vec<String> = match step.at("expect.headers.warning") {
        Some(Tree::Array(list)) => list.iter().filter_map(Tree::as_str).map(str::to_owned).collect(),
        Some(Tree::String(one)) => vec![one.clone()],
        _ => Vec::new(),
    };
    Some(match create(&resource, &version, namespace.as_deref(), step.get("body")?) {
        Outcome::Undecodable => Some("does not decode".into()),
        Outcome::Invalid(status) if code == 422 => difference(&comparable(status), &comparable(expected.clone())),
        Outcome::Invalid(status) => Some(format!("refused: {}", status.text("message"))),
        Outcome::Created { .. } if code == 422 => Some(format!("accepted; theirs: {}", expected.text("message"))),
        Outcome::Created { object, warnings } => {
            let mut theirs = comparable(expected.clone());
            if object.text("kind") == "Pod" {
                drop_token_volume(&mut theirs);
                theirs = without_empty(theirs);
            }
            let body = difference(&comparable(object), &theirs);
            let shown: Vec<String> = warnings.iter().map(|text| format!("299 - {:?}", text)).collect();
            body.or_else(|| {
                (shown != expected_warnings).then(|| format!("warnings {shown:?} theirs {expected_warnings:?}"))
            })
        }
    })
}

/// Removes the token volume that admission adds to pods.
fn drop_token_volume(pod: &mut Tree) {
    let is_token = |entry: &Tree| entry.text("name").starts_with("kube-api-access-");
    let drop = |tree: &mut Tree, path: &str| {
        if let Some(list) = tree.at_mut(path).and_then(Tree::as_array_mut) {
            list.retain(|entry| !is_token(entry));
        }
    };
    drop(pod, "spec.volumes");
    for list in ["containers", "initContainers"] {
        for container in pod.at_mut(&format!("spec.{list}")).and_then(Tree::as_array_mut).into_iter().flatten() {
            drop(container, "volumeMounts");
        }
    }
}

#[test]
fn create_responses_match_upstream() {
    let registry = Registry::built_in();
    let only = std::env::var("SKIFF_CASES").unwrap_or_default();
    let (mut same, mut different) = (0, Vec::new());
    for group in ["validation", "create-defaults", "update", "status", "names", "namespaces", "tables", "selectors"] {
        let mut files: Vec<PathBuf> = std::fs::read_dir(cases().join(group))
            .expect("recorded cases")
            .map(|entry| entry.unwrap().path())
            .collect();
        files.sort();
        for file in files.iter().filter(|file| file.to_string_lossy().contains(&only)) {
            let text = std::fs::read_to_string(file)
                .unwrap()
                .replace("${ns}", "ns-1")
                .replace("${uniq}", "u1")
                .replace("<uid>", "uid-1");
            let case: Tree = serde_json::from_str(&text).unwrap();
            for (at, step) in case.items("steps").iter().enumerate() {
                match replay(&registry, step) {
                    None => (),
                    Some(None) => same += 1,
                    Some(Some(difference)) => {
                        different.push(format!("{group}/{} step {at}: {difference}", case.text("name")));
                    }
                }
            }
        }
    }
    println!("{same} steps the same, {} different", different.len());
    different.iter().for_each(|line| println!("{}", line.chars().take(900).collect::<String>()));
    assert!(!only.is_empty() || same >= SAME_MIN, "only {same} steps match upstream");
}

/// The resource that a GET path refers to.
fn read_from(registry: &Registry, path: &str) -> Option<(std::sync::Arc<Resource>, String)> {
    let path = path.split('?').next()?;
    let (parent, _) = path.rsplit_once('/')?;
    [path, parent].into_iter().find_map(|path| {
        let (group, version, plural, _) = target(path)?;
        Some((registry.find(&group, &version, &plural)?, version))
    })
}

#[test]
fn column_definitions_match_upstream() {
    let dir = cases().join("tables");
    assert!(dir.is_dir(), "no recorded cases in {}", dir.display());
    let registry = Registry::built_in();
    let mut compared = std::collections::BTreeSet::new();
    for file in std::fs::read_dir(dir).expect("recorded cases").map(|entry| entry.unwrap().path()) {
        let case: Tree = serde_json::from_str(&std::fs::read_to_string(&file).unwrap()).unwrap();
        for step in case.items("steps") {
            let Some(theirs) = step.at("expect.body.columnDefinitions").filter(|columns| columns.is_array()) else {
                continue;
            };
            let Some((resource, version)) = read_from(&registry, step.text("path")) else { continue };
            let columns = &resource.version(&version).expect("a served version").columns;
            let ours = super::table::definitions(&resource, columns);
            assert_eq!(difference(&ours, theirs), None, "{} in {}", resource.plural, file.display());
            compared.insert(resource.plural.clone());
        }
    }
    assert!(compared.len() >= 30, "only {} resources were compared", compared.len());
}
