//! A pod or pod template as input to the checks.

use std::collections::BTreeSet;

use skiff_object::tree::{Tree, TreePath};

pub struct Subject<'p> {
    pub pod: &'p Tree,
    /// Root in the pod is not root on its node.
    pub has_user_namespace: bool,
}

/// A failed check: a short reason, and the offending containers and values.
pub struct Violation {
    pub reason: String,
    pub detail: String,
}

/// The offending values, sorted and deduplicated.
pub type Values = BTreeSet<String>;

impl<'p> Subject<'p> {
    pub fn of(pod: &'p Tree) -> Self {
        Self { pod, has_user_namespace: pod.flag("spec.hostUsers") == Some(false) }
    }

    pub fn containers(&self) -> impl Iterator<Item = &'p Tree> {
        let list = |name: &str| self.pod.items(&format!("spec.{name}")).iter();
        list("initContainers").chain(list("containers")).chain(list("ephemeralContainers"))
    }

    /// Names of the containers for which `is_bad` is true.
    pub(crate) fn bad(&self, mut is_bad: impl FnMut(&'p Tree) -> bool) -> Vec<&'p str> {
        self.containers().filter(|container| is_bad(container)).map(|container| container.text("name")).collect()
    }

    pub fn annotations(&self) -> impl Iterator<Item = (&'p str, &'p str)> {
        let annotations = self.pod.map("metadata.annotations").into_iter().flatten();
        annotations.filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)))
    }

    /// The Linux-specific checks do not apply to Windows pods.
    pub(crate) fn is_windows(&self) -> bool {
        self.pod.text("spec.os.name") == "windows"
    }
}

/// `container "a"`, `containers "a", "b"`, or `None` without names.
pub fn containers(names: &[&str]) -> Option<String> {
    (!names.is_empty()).then(|| format!("{} {}", plural("container", "containers", names.len()), quoted(names)))
}

/// `pod and container "a"`, or `None` if neither is in violation.
pub fn setters(pod: bool, names: &[&str]) -> Option<String> {
    let parts: Vec<String> = pod.then(|| "pod".to_owned()).into_iter().chain(containers(names)).collect();
    (!parts.is_empty()).then(|| parts.join(" and "))
}

pub fn quoted<S: AsRef<str>>(items: impl IntoIterator<Item = S>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| format!("\"{}\"", item.as_ref())).collect();
    items.join(", ")
}

pub fn plural<'t>(one: &'t str, many: &'t str, count: usize) -> &'t str {
    if count == 1 { one } else { many }
}

pub fn found(reason: impl Into<String>, detail: impl Into<String>) -> Option<Violation> {
    Some(Violation { reason: reason.into(), detail: detail.into() })
}
