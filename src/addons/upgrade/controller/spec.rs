//! Which Plans are skiff's, and what they specify.

use std::time::Duration;

use serde::de::DeserializeOwned;

use super::drain::Drain;
use super::window::Window;
use crate::PLAN;
use crate::version::{self, Version};
use skiff_client::Snapshot;
use skiff_object::kind::DEPLOYMENT;
use skiff_object::time::go_duration;
use skiff_object::view::LabelSelector;
use skiff_object::{ObjectRef, Tree, TreePath};

/// A Plan affects the whole cluster, so permissions in a tenant's namespace must not suffice.
const NAMESPACES: [&str; 2] = ["kube-system", "system-upgrade"];
/// The label of system-upgrade-controller's pods.
const CONTROLLER_LABEL: &str = "upgrade.cattle.io/controller";
const PHASE_LIMIT_SECS: u32 = 900;

pub struct Spec {
    /// Exactly one of `version` and `channel` is set.
    pub version: Option<Version>,
    pub channel: Option<String>,
    pub nodes: LabelSelector,
    pub concurrency: usize,
    pub cordon: bool,
    pub drain: Option<Drain>,
    pub window: Option<Window>,
    pub phase_limit: Option<Duration>,
    pub drain_limit: Option<Duration>,
    pub delay: Option<Duration>,
}

impl Spec {
    pub fn read(plan: &ObjectRef) -> Result<Self, String> {
        if !NAMESPACES.contains(&plan.key().namespace()) {
            return Err(format!("a Plan must be in the namespace {}", NAMESPACES.join(" or ")));
        }
        let tree = plan.tree();
        if let Some(path) = ["spec.prepare", "spec.postCompleteLabels"].into_iter().find(|path| tree.has(path)) {
            return Err(format!("{path} is not supported; agents wait for the servers without it"));
        }
        let version = if tree.text("spec.version").is_empty() { None } else { field(&tree, "spec.version")? };
        let channel = tree.text("spec.channel").trim_end_matches('/').rsplit('/').next().unwrap_or_default();
        if version.is_none() && !version::is_name(channel) {
            return Err("set spec.version, or spec.channel to a name such as stable".into());
        }
        let limit_secs = field(&tree, "spec.jobActiveDeadlineSecs")?.unwrap_or(PHASE_LIMIT_SECS);
        let phase_limit = (limit_secs > 0).then(|| Duration::from_secs(limit_secs.into()));
        Ok(Self {
            channel: version.is_none().then(|| channel.to_ascii_lowercase()),
            version,
            nodes: field(&tree, "spec.nodeSelector")?.ok_or("set spec.nodeSelector; {} selects all nodes")?,
            concurrency: field(&tree, "spec.concurrency")?.unwrap_or(1),
            cordon: tree.flag("spec.cordon") == Some(true),
            drain: field(&tree, "spec.drain")?,
            window: tree.at("spec.window").map(Window::read).transpose()?,
            phase_limit,
            drain_limit: duration(&tree, "spec.drain.timeout")?.or(phase_limit),
            delay: duration(&tree, "spec.postCompleteDelay")?,
        })
    }
}

/// All Plans, except in namespaces with a system-upgrade-controller, which handles those of its namespace.
pub fn plans(snap: &Snapshot) -> Vec<ObjectRef> {
    let is_controller = |deployment: &ObjectRef| {
        deployment
            .tree()
            .at("spec.template.metadata.labels")
            .is_some_and(|labels| labels.get(CONTROLLER_LABEL).is_some())
    };
    let is_taken = |namespace: &str| snap.range(&DEPLOYMENT.resource().namespace_prefix(namespace)).any(is_controller);
    let prefix = PLAN.resource().prefix();
    snap.range(&prefix)
        .filter(|plan| !plan.meta().is_deleting() && !is_taken(plan.key().namespace()))
        .cloned()
        .collect()
}

/// Whether the Plan upgrades skiff instead of running a container. The schema of system-upgrade-controller requires an
/// image, so there is a name for that too.
pub fn is_own(plan: &ObjectRef) -> bool {
    matches!(plan.tree().text("spec.upgrade.image"), "" | "skiff")
}

fn field<T: DeserializeOwned>(tree: &Tree, path: &str) -> Result<Option<T>, String> {
    tree.at(path).map(T::deserialize).transpose().map_err(|error| format!("{path}: {error}"))
}

/// Reads a duration, or a number of nanoseconds. Zero is `None`.
fn duration(tree: &Tree, path: &str) -> Result<Option<Duration>, String> {
    let Some(value) = tree.at(path) else { return Ok(None) };
    let nanos =
        value.as_i64().or_else(|| go_duration(value.as_str()?).ok()).and_then(|nanos| u64::try_from(nanos).ok());
    let nanos = nanos.ok_or_else(|| format!("{path}: expected a duration such as 90s, not {value}"))?;
    if value.is_number() && (1..1_000_000_000).contains(&nanos) {
        return Err(format!("{path}: a bare number counts nanoseconds; write {value}s for seconds"));
    }
    Ok((nanos > 0).then(|| Duration::from_nanos(nanos)))
}
