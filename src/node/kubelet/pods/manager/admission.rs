//! Admits a new pod with what the node has now, and makes room for a critical one.

use std::sync::Arc;

use super::Pods;
use crate::evict::rank::is_critical;
use crate::pods::admit::{self, Node};
use crate::pods::plan::{Eviction, Waiting};
use crate::pods::preempt;
use skiff_object::kind::NODE;
use skiff_object::{ObjectRef, Tree, TreePath, view};
use skiff_pod::spec::NodePod;

impl Pods {
    /// Why the pod is rejected. Pods that were started before a restart of the kubelet are not checked again.
    pub(super) async fn check_admission(&self, pod: &NodePod) -> Option<Waiting> {
        if pod.start_time().is_some() || pod.is_terminal() || pod.metadata.is_deleting() {
            return None;
        }
        let name = &self.ctx.config.node_name;
        let node = self.ctx.cache.snapshot().object(&NODE.key("", name)).cloned();
        let rejected = self.admit(pod, node.as_ref()).err()?;
        if rejected.reason != admit::AFFINITY {
            return Some(rejected);
        }

        // The cached Node may be older than the one that the scheduler used.
        match self.ctx.client.find(&NODE, "", name).await {
            Ok(node) => self.admit(pod, node.as_ref()).err(),
            Err(_) => Some(rejected),
        }
    }

    fn admit(&self, pod: &NodePod, node: Option<&ObjectRef>) -> Result<(), Waiting> {
        // Static pods start before the Node is known.
        let configured = || crate::node::status::labels(&self.ctx.config).into_iter().collect();
        let labels = node.map_or_else(configured, |node| node.meta().labels.clone());
        let spec = node.map(|node| node.view::<view::Node>().spec.clone()).unwrap_or_default();
        let tree = node.map(|node| node.tree()).unwrap_or_default();
        let mut allocatable = self.ctx.allocatable.clone();
        let added = tree.map("status.allocatable").into_iter().flatten().filter(|(name, _)| name.contains('/'));
        // A pod waits for devices that are missing now, instead of failing.
        let added = added.filter(|(name, _)| !crate::devices::is_device(&self.ctx, name));
        allocatable.extend(added.map(|(name, amount)| (name.to_string(), amount.as_str().unwrap_or_default())));

        let active = self.active();
        let others: Vec<&NodePod> = active.iter().map(Arc::as_ref).collect();
        let has_strict_groups = tree.at("status.features.supplementalGroupsPolicy").and_then(Tree::as_bool);
        let mut pressure = self.ctx.pressures.at(self.ctx.clock.elapsed());
        // Until the node has its taint, a controller would replace each rejected pod at once, and they all take memory.
        pressure.memory &= !self.ctx.pace.replaces_rejection();
        let node = Node {
            name: &self.ctx.config.node_name,
            labels: &labels,
            taints: &spec.taints,
            allocatable: &allocatable,
            others: &others,
            pods_max: self.ctx.config.pods_max,
            unsafe_sysctls: &self.ctx.config.settings.unsafe_sysctls,
            pressure,
            has_apparmor: crate::node::facts::has_apparmor(),
            has_user_namespaces: self.ctx.has_user_namespaces,
            has_strict_groups: has_strict_groups == Some(true),
        };

        let victims = if is_critical(pod) { preempt::victims(pod, &node) } else { Vec::new() };
        let mut staying = others.clone();
        staying.retain(|other| victims.iter().all(|victim| victim.uid() != other.uid()));
        admit::admit(pod, &Node { others: &staying, ..node })?;

        for victim in victims {
            let message = "Preempted in order to admit critical pod".to_owned();
            let grace_seconds = victim.grace_seconds();
            self.evict(victim, Eviction { reason: "Preempting", message, is_disruption: true, grace_seconds });
        }
        Ok(())
    }
}
