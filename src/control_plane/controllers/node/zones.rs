//! Limits how fast the unready nodes of a zone get the `NoExecute` taint that evicts their pods.
//!
//! When many nodes fail at once, the network is the likely cause and evictions would make it worse. The times of the
//! existing taints are the limiter's only state, so it survives a change of the leader.

use std::time::Duration;

use super::autonomy::is_on_its_own;
use super::taints;
use skiff_client::{Change, Index, Indexer, ObjectView, Snapshot};
use skiff_object::view::Node;
use skiff_object::{Key, ObjectRef, Timestamp, View};

/// Nodes with this label do not count for the health of their zone.
const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-disruption";
/// Fewer unready nodes never make a zone unhealthy.
const UNHEALTHY_NODES_MIN: usize = 3;
/// Slower rates count as zero.
const INTERVAL_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);

/// Nodes by their part in the health of their zone. The values, with times that sort as text:
///
/// - [`READY`], `member/ZONE` and `unready/ZONE` for nodes that count
/// - [`TAINTED`] and `tainted/ZONE/TIME` for nodes with the taint
/// - `waits/ZONE` and `waiting/ZONE/TIME` for failed nodes without it
pub(crate) static HEALTH: Indexer = Indexer { resource: Node::RESOURCE, values: health };
const READY: &str = "ready";
const TAINTED: &str = "tainted";

/// Rates are in nodes per second and zone.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct EvictionRates {
    pub normal: f64,
    /// In unhealthy zones of more than `large_zone_nodes`. Smaller ones evict nothing.
    pub secondary: f64,
    pub large_zone_nodes: usize,
    /// Fraction of unready nodes from which a zone is unhealthy.
    pub unhealthy_fraction: f64,
}

impl Default for EvictionRates {
    fn default() -> Self {
        Self { normal: 0.1, secondary: 0.01, large_zone_nodes: 50, unhealthy_fraction: 0.55 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Eviction {
    /// The node gets or keeps the taint.
    Now,
    /// Ask again after this time.
    After(Duration),
    /// No taint until some node changes.
    No,
}

/// Whether the pods of `node` are to be evicted.
pub(crate) fn eviction(snap: &Snapshot, node: &ObjectView<Node>, rates: &EvictionRates) -> Eviction {
    if !has_failed(node) {
        return Eviction::No;
    }
    let index = snap.index(&HEALTH);
    if index.count(READY) == 0 {
        return Eviction::No;
    }
    if taints::evicting(node).is_some() {
        return Eviction::Now;
    }

    let zone = zone(node);
    let interval = Duration::try_from_secs_f64(rate(&index, &zone, rates).recip()).ok();
    let Some(interval) = interval.filter(|interval| *interval <= INTERVAL_MAX) else { return Eviction::No };
    let next = last_tainted(&index, &zone, snap.now()).map(|last| last + interval);
    match next.filter(|next| *next > snap.now()) {
        Some(next) => Eviction::After(next.since(snap.now())),
        None if first_waiting(&index, &zone).as_ref() == Some(node.key()) => Eviction::Now,
        None => Eviction::After(interval),
    }
}

pub(crate) fn ready_nodes(snap: &Snapshot) -> usize {
    snap.index(&HEALTH).count(READY)
}

/// The nodes whose eviction a change of another node can start or stop. In each zone only the first can be next.
pub(crate) fn affected_nodes(snap: &Snapshot, change: &Change) -> Vec<Key> {
    if change.before.as_ref().map(health) == change.after.as_ref().map(health) {
        return Vec::new();
    }
    let index = snap.index(&HEALTH);
    if index.count(READY) == 0 {
        return index.keys(TAINTED).cloned().collect();
    }
    let zones = index.values("waits/").filter_map(|(value, _)| value.strip_prefix("waits/"));
    zones.filter_map(|zone| first_waiting(&index, zone)).collect()
}

fn health(node: &ObjectRef) -> Vec<String> {
    let Some(node) = ObjectView::<Node>::new(node) else { return Vec::new() };
    let zone = zone(&node);
    let mut values = Vec::new();
    if counts(&node) {
        values.push(format!("member/{zone}"));
        values.push(if node.is_ready() { READY.into() } else { format!("unready/{zone}") });
    }

    if let Some(taint) = taints::evicting(&node) {
        values.push(TAINTED.into());
        values.extend(taint.time_added.map(|time| format!("tainted/{zone}/{}", sortable(time))));
    } else if has_failed(&node) {
        let since = node.condition("Ready").and_then(|ready| ready.last_transition_time);
        values.push(format!("waits/{zone}"));
        values.push(format!("waiting/{zone}/{}", sortable(since.unwrap_or(Timestamp::UNIX_EPOCH))));
    }
    values
}

fn sortable(time: Timestamp) -> String {
    format!("{:024}", time.as_nanos().max(0))
}

/// Ignores taints from the future.
fn last_tainted(index: &Index, zone: &str, now: Timestamp) -> Option<Timestamp> {
    let prefix = format!("tainted/{zone}/");
    let last = index.value_up_to(&format!("{prefix}{}", sortable(now)))?;
    last.strip_prefix(&prefix)?.parse().ok().map(Timestamp::from_nanos)
}

/// The node that has waited longest for its taint.
fn first_waiting(index: &Index, zone: &str) -> Option<Key> {
    let prefix = format!("waiting/{zone}/");
    let (value, _) = index.values(&prefix).next()?;
    index.keys(value).next().cloned()
}

/// `region/zone`. Label values have no slashes.
fn zone(node: &ObjectView<Node>) -> String {
    [
        ["failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"],
        ["failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"],
    ]
    .map(|labels| labels.iter().find_map(|label| node.meta().label(label)).unwrap_or_default())
    .join("/")
}

/// Whether the node counts for the health of its zone.
fn counts(node: &ObjectView<Node>) -> bool {
    node.meta().label(EXCLUDE_LABEL).is_none() && !is_on_its_own(node)
}

fn has_failed(node: &ObjectView<Node>) -> bool {
    let is_unready = node.condition("Ready").is_some_and(|ready| matches!(ready.status.as_str(), "False" | "Unknown"));
    is_unready && !is_on_its_own(node)
}

/// A zone that failed completely has the normal rate: its pods should move to the others.
fn rate(index: &Index, zone: &str, rates: &EvictionRates) -> f64 {
    let all = index.count(&format!("member/{zone}"));
    let unready = index.count(&format!("unready/{zone}"));
    match (UNHEALTHY_NODES_MIN..all).contains(&unready) && unready as f64 / all as f64 >= rates.unhealthy_fraction {
        false => rates.normal,
        true if all > rates.large_zone_nodes => rates.secondary,
        true => 0.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{ago_secs, snapshot};
    use skiff_object::view::AUTONOMOUS_LABEL;

    /// The decision for the last node. Each word is a zone and each letter a node: `r`eady, `f`ailed, failed and
    /// e`x`cluded, failed and `a`utonomous, or failed and `t`ainted four seconds ago.
    #[track_caller]
    fn check(zones: &str, expected: Eviction) {
        let failed = r#"status.conditions=[{"type":"Ready","status":"Unknown"}]"#;
        let taint =
            format!(r#"{{"key":"node.kubernetes.io/unreachable","effect":"NoExecute","timeAdded":{}}}"#, ago_secs(4));
        let mut text = String::new();
        for (zone, nodes) in zones.split(' ').enumerate() {
            for (number, state) in nodes.chars().enumerate() {
                let marks = match state {
                    'r' => " ready".to_owned(),
                    'x' => format!(",{EXCLUDE_LABEL} {failed}"),
                    'a' => format!(",{AUTONOMOUS_LABEL}:true {failed}"),
                    't' => format!(" {failed} spec.taints=[{taint}]"),
                    _ => format!(" {failed}"),
                };
                text += &format!("node n{zone}-{number:02} labels=topology.kubernetes.io/zone:{zone}{marks}\n");
            }
        }
        let snap = snapshot(&text);
        assert_eq!(eviction(&snap, snap.list::<Node>("").last().unwrap(), &EvictionRates::default()), expected);
    }

    fn after(secs: u64) -> Eviction {
        Eviction::After(Duration::from_secs(secs))
    }

    #[test]
    fn each_zone_taints_one_node_in_ten_seconds() {
        check("rf", Eviction::Now);
        check("rff", after(10));
        check("rtf", after(6));
        check("rt rf", Eviction::Now);
    }

    #[test]
    fn autonomous_nodes_keep_their_pods_and_delay_no_others() {
        check("ra", Eviction::No);
        check("raaaaf", Eviction::Now);
    }

    #[test]
    fn unhealthy_zones_slow_down_or_stop() {
        check("rrrtff", after(6));
        check("rrtff", Eviction::No);
        check("rrtxf", after(6));
        check("rrfft", Eviction::Now);
        check(&format!("rt{}", "f".repeat(48)), Eviction::No);
        check(&format!("rt{}", "f".repeat(49)), after(96));
    }

    #[test]
    fn a_failed_zone_is_evacuated_unless_all_have_failed() {
        check("r tfff", after(6));
        check("f ffft", Eviction::No);
    }

    #[test]
    fn a_failure_wakes_the_next_node_of_each_zone_or_all_tainted_ones() {
        let failed = r#"status.conditions=[{"type":"Ready","status":"Unknown"}]"#;
        let nodes = format!(
            r#"
            node a1 {failed} spec.taints=[{{"key":"node.kubernetes.io/unreachable","effect":"NoExecute"}}]
            node a2 {failed}
            node a3 {failed}
            node b1 {failed} labels=topology.kubernetes.io/zone:b
            "#
        );
        let woken = |text: &str, existed: bool| {
            let snap = snapshot(text);
            let after = snap.object(&Key::of("nodes", "", "a3")).cloned();
            let change = Change { before: after.clone().filter(|_| existed), after };
            affected_nodes(&snap, &change).iter().map(Key::name).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(woken(&format!("{nodes} node well ready"), false), "a2 b1");
        assert_eq!(woken(&format!("{nodes} node well ready"), true), "");
        assert_eq!(woken(&nodes, false), "a1");
    }
}
