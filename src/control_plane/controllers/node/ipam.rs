//! Node IPAM: allocates each node's pod CIDRs from the cluster CIDRs.
//!
//! All nodes share one work queue key, so that no CIDR is allocated twice concurrently.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use crate::runtime::plan::{Step, reference};
use crate::runtime::{Controller, Plan, StepEvents, Wake};
use skiff_client::{Change, EventType, Index, Indexer, ObjectView, Snapshot};
use skiff_object::kind::NODE;
use skiff_object::tree::json;
use skiff_object::view::Node;
use skiff_object::{Key, ObjectRef, PatchKind, View};

pub static CONTROLLER: Controller = Controller {
    name: "node-controller",
    component: "cidrAllocator",
    kind: None,
    woken_by: &[Wake::By(&NODE, |_, change| all_nodes(change))],
    reconcile,
};

/// Nodes by their ranges, as `FAMILY/LENGTH/ADDRESS`, and by their sizes, as `size/FAMILY/LENGTH`; or as [`PENDING`].
pub(crate) static RANGES: Indexer = Indexer { resource: Node::RESOURCE, values: ranges };
const PENDING: &str = "pending";

/// From this share of used ranges on, each new node gets a warning.
const WARN_PERCENT: u128 = 90;

/// The prefix lengths of the nodes' ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MaskSizes {
    pub ipv4: u8,
    pub ipv6: u8,
}

impl Default for MaskSizes {
    fn default() -> Self {
        Self { ipv4: 24, ipv6: 64 }
    }
}

/// Hands out the ranges of one cluster CIDR in turn, so that it does not pass the used ones again for each node.
struct Allocator<'a> {
    cluster: IpNet,
    prefix_len: u8,
    index: &'a Index,
    /// Used ranges of another size, from before a change of the mask size or set by hand.
    odd: Vec<IpNet>,
    /// The number of the next candidate.
    next: u128,
    total: u128,
    /// No candidate is tried twice in one plan: the index does not have the plan's own ranges.
    untried: u128,
    used: u128,
}

#[derive(Default)]
struct Memo {
    /// The next candidate of each cluster CIDR.
    cursors: Vec<u128>,
    /// Failed plans in a row.
    failures: usize,
}

fn all_nodes(change: &Change) -> Vec<Key> {
    match &change.after {
        Some(node) if !node.view::<Node>().spec.pod_cidrs.is_empty() => Vec::new(),
        _ => vec![NODE.key("", "")],
    }
}

fn ranges(object: &ObjectRef) -> Vec<String> {
    let node = object.view::<Node>();
    if node.spec.pod_cidrs.is_empty() && !object.meta().is_deleting() {
        return vec![PENDING.into()];
    }
    let ranges = node.spec.pod_cidrs.iter().filter_map(|range| range.parse::<IpNet>().ok());
    ranges.flat_map(|range| [value_of(&range), format!("size/{}/{}", family(&range), range.prefix_len())]).collect()
}

fn value_of(range: &IpNet) -> String {
    format!("{}/{}/{}", family(range), range.prefix_len(), range.network())
}

fn family(range: &IpNet) -> &'static str {
    if range.addr().is_ipv4() { "IPv4" } else { "IPv6" }
}

fn reconcile(snap: &Snapshot, _: &Key, plan: &mut Plan) {
    let index = snap.index(&RANGES);
    if index.count(PENDING) == 0 || plan.settings().cluster_cidrs.is_empty() {
        return;
    }

    let memo = plan.take_memo::<Memo>();
    let mut cursors = memo.cursors.into_iter();
    let settings = plan.settings();
    let allocator =
        |cluster: &IpNet| Allocator::new(*cluster, settings.node_mask_sizes, &index, cursors.next().unwrap_or(0));
    let mut allocators: Vec<Allocator> = settings.cluster_cidrs.iter().map(allocator).collect();

    // A failed write ends the plan. Another node goes first each time, so that a refused one holds up no other.
    let mut pending: Vec<&Key> = index.keys(PENDING).collect();
    let failures = if plan.failure().is_some() { memo.failures + 1 } else { 0 };
    let first = failures % pending.len();
    pending.rotate_left(first);

    for node in pending.into_iter().filter_map(|key| snap.get::<Node>(key)) {
        let ranges: Option<Vec<IpNet>> = allocators.iter_mut().map(Allocator::allocate).collect();
        let Some(ranges) = ranges else {
            let message = format!("Node {} status is now: CIDRNotAvailable", node.name());
            plan.event(&node, EventType::Normal, "CIDRNotAvailable", message);
            continue;
        };
        let texts: Vec<String> = ranges.iter().map(IpNet::to_string).collect();
        let body = json!({"metadata": {"uid": node.uid()}, "spec": {"podCIDR": texts[0], "podCIDRs": texts}});
        let failed = Some(("CIDRAssignmentFailed", "Cannot assign a pod range: {}".to_owned()));
        plan.steps.push(Step::Patch {
            kind: NODE.clone(),
            key: node.key().clone(),
            subresource: "",
            patch: PatchKind::Merge,
            body,
            step_events: Some(StepEvents { regarding: reference(&node), done: None, failed }),
        });
        allocators.iter().for_each(|allocator| allocator.warn_if_nearly_full(&node, plan));
    }
    plan.keep_memo(Memo { cursors: allocators.iter().map(|allocator| allocator.next).collect(), failures });
}

impl<'a> Allocator<'a> {
    fn new(cluster: IpNet, sizes: MaskSizes, index: &'a Index, next: u128) -> Self {
        let wanted = if cluster.addr().is_ipv4() { sizes.ipv4 } else { sizes.ipv6 };
        let prefix_len = wanted.clamp(cluster.prefix_len(), cluster.max_prefix_len());
        let total = power_of_two(prefix_len - cluster.prefix_len());
        let mut allocator =
            Self { cluster, prefix_len, index, odd: Vec::new(), next: next % total, total, untried: total, used: 0 };

        let family = family(&cluster);
        let sizes = format!("size/{family}/");
        for (size, nodes) in index.values(&sizes) {
            let Ok(len) = size[sizes.len()..].parse::<u8>() else { continue };
            let each = power_of_two(prefix_len.saturating_sub(len));
            allocator.used = allocator.used.saturating_add(each.saturating_mul(nodes as u128));
            if len != prefix_len {
                let prefix = format!("{family}/{len}/");
                let addresses = index.values(&prefix).filter_map(|(value, _)| value[prefix.len()..].parse().ok());
                allocator.odd.extend(addresses.filter_map(|address| IpNet::new(address, len).ok()));
            }
        }
        allocator
    }

    fn allocate(&mut self) -> Option<IpNet> {
        while self.untried > 0 {
            let range = self.nth(self.next)?;
            let covering = self.odd.iter().find(|other| other.contains(&range));
            let is_free = covering.is_none()
                && self.index.count(&value_of(&range)) == 0
                && !self.odd.iter().any(|other| range.contains(other));

            // A larger range is passed in one step: it may cover billions of candidates.
            let span = covering.map_or(1, |other| power_of_two(self.prefix_len - other.prefix_len()).min(self.total));
            let step = span - self.next % span;
            self.next = (self.next + step) % self.total;
            self.untried = self.untried.saturating_sub(step);
            if is_free {
                self.used = self.used.saturating_add(1);
                return Some(range);
            }
        }
        None
    }

    fn nth(&self, number: u128) -> Option<IpNet> {
        let offset = number * power_of_two(self.cluster.max_prefix_len() - self.prefix_len);
        let address = match self.cluster.network() {
            IpAddr::V4(first) => Ipv4Addr::from_bits(first.to_bits() + u32::try_from(offset).ok()?).into(),
            IpAddr::V6(first) => Ipv6Addr::from_bits(first.to_bits() + offset).into(),
        };
        IpNet::new(address, self.prefix_len).ok()
    }

    fn warn_if_nearly_full(&self, node: &ObjectView<Node>, plan: &mut Plan) {
        let Self { cluster, prefix_len, total, .. } = self;
        let used = self.used.min(*total);
        if total - used <= total.saturating_mul(100 - WARN_PERCENT) / 100 {
            let message = format!(
                "{used} of the {total} /{prefix_len} pod ranges in {cluster} are in use. Delete unused Node objects, or \
                 give new nodes smaller ranges with --node-cidr-mask-size-{}",
                family(cluster).to_lowercase()
            );
            plan.event(node, EventType::Warning, "CIDRRangeNearlyFull", message);
        }
    }
}

/// At most 2^127.
fn power_of_two(exponent: u8) -> u128 {
    1 << exponent.min(127)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::{Failure, Settings};
    use crate::testing::{check_key, snapshot};
    use expect_test::expect;
    use skiff_object::Reason;

    #[test]
    fn each_node_gets_the_first_free_range() {
        check_key(
            &CONTROLLER,
            &NODE.key("", ""),
            r#"
            node n1 spec.podCIDRs=["10.42.1.0/24"]
            node n2
            node n3
            "#,
            expect![[r#"
                patch node/n2 {"metadata":{"uid":"node-n2"},"spec":{"podCIDR":"10.42.0.0/24","podCIDRs":["10.42.0.0/24"]}}
                patch node/n3 {"metadata":{"uid":"node-n3"},"spec":{"podCIDR":"10.42.2.0/24","podCIDRs":["10.42.2.0/24"]}}
            "#]],
        );
    }

    #[test]
    fn ranges_of_another_size_are_not_overlapped() {
        check_key(
            &CONTROLLER,
            &NODE.key("", ""),
            r#"
            node n1 spec.podCIDRs=["10.42.0.0/23"]
            node n2 spec.podCIDRs=["10.42.2.64/26"]
            node n3
            "#,
            expect![[r#"
                patch node/n3 {"metadata":{"uid":"node-n3"},"spec":{"podCIDR":"10.42.3.0/24","podCIDRs":["10.42.3.0/24"]}}
            "#]],
        );
    }

    fn plan_with(cluster_cidrs: &[&str], ipv4: u8, ipv6: u8) -> Plan {
        let cluster_cidrs = cluster_cidrs.iter().map(|cidr| cidr.parse().unwrap()).collect();
        Plan::new(
            Settings { cluster_cidrs, node_mask_sizes: MaskSizes { ipv4, ipv6 }, ..Settings::default() }.into(),
            None,
        )
    }

    fn allocate(plan: &mut Plan, nodes: &str) -> String {
        plan.steps.clear();
        reconcile(&snapshot(nodes), &NODE.key("", ""), plan);
        plan.to_string()
    }

    #[test]
    fn each_family_has_its_mask_size() {
        let mut plan = plan_with(&["10.42.0.0/16", "fd00::/48"], 26, 112);
        let text = allocate(&mut plan, "node old spec.podCIDRs=[\"10.42.0.0/24\",\"fd00::/64\"]\n node n1\n node n2");
        assert!(text.contains(r#"["10.42.1.0/26","fd00:0:0:1::/112"]"#), "{text}");
        assert!(text.contains(r#"["10.42.1.64/26","fd00::1:0:0:1:0/112"]"#), "{text}");
    }

    #[test]
    fn freed_ranges_are_used_after_the_others_and_the_last_one_warns() {
        let mut plan = plan_with(&["10.42.0.0/23"], 24, 64);
        let text = allocate(&mut plan, "node deleted");
        assert!(text.contains("10.42.0.0/24") && !text.contains("event"), "{text}");

        expect![[r#"
            patch node/n1 {"metadata":{"uid":"node-n1"},"spec":{"podCIDR":"10.42.1.0/24","podCIDRs":["10.42.1.0/24"]}}
            patch node/n2 {"metadata":{"uid":"node-n2"},"spec":{"podCIDR":"10.42.0.0/24","podCIDRs":["10.42.0.0/24"]}}
            event node/n2 Warning CIDRRangeNearlyFull: 2 of the 2 /24 pod ranges in 10.42.0.0/23 are in use. Delete unused Node objects, or give new nodes smaller ranges with --node-cidr-mask-size-ipv4
            event node/n3 Normal CIDRNotAvailable: Node n3 status is now: CIDRNotAvailable
        "#]]
        .assert_eq(&allocate(&mut plan, "node n1\n node n2\n node n3"));
    }

    #[test]
    fn a_node_whose_update_is_refused_holds_up_no_other() {
        let settings = Settings { cluster_cidrs: vec!["10.42.0.0/16".parse().unwrap()], ..Settings::default() };
        let mut plan = Plan::new(settings.into(), Some(Failure::new("patch", Reason::Forbidden, "no")));
        for first in ["patch node/n2", "patch node/n1"] {
            assert!(allocate(&mut plan, "node n1\n node n2").starts_with(first));
            assert!(matches!(plan.steps[0], Step::Patch { step_events: Some(_), .. }));
        }
    }
}
