//! Decides whether a node may start beside the others of its network namespace, and words the refusal.

use std::path::PathBuf;

use ipnet::IpNet;

use crate::quote;

/// Whether the user can still choose the ranges.
#[derive(Clone, Copy)]
pub enum Cluster {
    New,
    Existing,
}

/// A node that runs, or whose pod network remains.
pub struct Node {
    pub owner: Owner,
    pub ranges: Vec<IpNet>,
    pub evidence: Evidence,
}

/// What shows the ranges of a node.
#[derive(Clone, Copy, PartialEq)]
pub enum Evidence {
    Record,
    /// The routes of its bridge may lack a range, since only one bridge has the route of a shared range.
    Routes,
}

#[derive(Debug, PartialEq)]
pub enum Owner {
    /// An earlier process of the node that is starting.
    This,
    Other {
        data_dir: PathBuf,
    },
    /// The node's files are not visible, as those of a container with the host's network.
    Unknown {
        bridge: String,
    },
}

pub fn refusal(wanted: &[IpNet], cluster: Cluster, nodes: &[Node]) -> Option<String> {
    let own: Vec<&Node> = nodes.iter().filter(|node| node.owner == Owner::This).collect();
    let held: Vec<IpNet> = own.iter().flat_map(|node| &node.ranges).copied().collect();
    let is_restart = matches!(cluster, Cluster::Existing) && !own.is_empty();

    // A node of 0.4.0 has no record. A route outside of the wanted ranges shows that its settings have changed.
    let has_record = own.iter().any(|node| node.evidence == Evidence::Record);
    let seems_unchanged = !has_record && held.iter().all(|range| overlap(range, wanted).is_some());

    // Two nodes may overlap already. A refusal would then only leave the pods of this one without a kubelet.
    let overlaps_already = |other: &Node| {
        let mut contested = wanted.iter().filter(|range| overlap(range, &other.ranges).is_some());
        is_restart && (seems_unchanged || contested.all(|range| overlap(range, &held).is_some()))
    };
    nodes.iter().filter(|node| !overlaps_already(node)).find_map(|node| conflict_with(node, wanted, cluster))
}

fn overlap(range: &IpNet, others: &[IpNet]) -> Option<IpNet> {
    others.iter().copied().find(|other| range.contains(other) || other.contains(range))
}

fn conflict_with(node: &Node, wanted: &[IpNet], cluster: Cluster) -> Option<String> {
    let (range, used) = wanted.iter().find_map(|range| Some((range, overlap(range, &node.ranges)?)))?;

    let (mark, argument) = match &node.owner {
        Owner::This => return None,
        Owner::Other { data_dir } => (format!("data directory {}", data_dir.display()), quote(data_dir)),
        Owner::Unknown { bridge } => (format!("bridge {bridge}"), "DIR".into()),
    };
    let remedy = match cluster {
        Cluster::New => "set --cluster-cidr and --service-cidr to unused ranges",
        Cluster::Existing => "give this node the ranges that its cluster was created with, run it on another machine",
    };
    Some(format!(
        "the range {range} is in use on this machine: the node with the {mark} has {used}; {remedy}, or stop that node \
         and its pods with `skiff killall --data-dir {argument}`"
    ))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    const DEFAULTS: &str = "10.42.0.0/16 10.43.0.0/16";

    fn ranges(text: &str) -> Vec<IpNet> {
        text.split_whitespace().map(|range| range.parse().unwrap()).collect()
    }

    fn other(used: &str) -> Node {
        Node { owner: Owner::Other { data_dir: "/srv/a b".into() }, ranges: ranges(used), evidence: Evidence::Record }
    }

    fn this(held: &str, evidence: Evidence) -> Node {
        Node { owner: Owner::This, ranges: ranges(held), evidence }
    }

    #[test]
    fn only_overlapping_ranges_are_refused() {
        let nodes = [other(DEFAULTS), other("fd00:42::/64")];
        for wanted in [DEFAULTS, "10.0.0.0/8", "10.42.8.0/24", "10.52.0.0/16 10.42.0.0/16", "fd00:42::/56"] {
            assert!(refusal(&ranges(wanted), Cluster::New, &nodes).is_some(), "{wanted}");
        }
        assert_eq!(refusal(&ranges("10.41.0.0/16 10.44.0.0/16 fd00:43::/56"), Cluster::New, &nodes), None);
    }

    #[test]
    fn a_node_restarts_even_beside_one_with_the_same_ranges() {
        let nodes = [other(DEFAULTS), this(DEFAULTS, Evidence::Record)];
        assert_eq!(refusal(&ranges(DEFAULTS), Cluster::Existing, &nodes), None);
    }

    #[test]
    fn an_upgrade_from_a_release_without_records_is_not_refused() {
        for routed in ["", "10.42.0.0/24"] {
            let nodes = [other(DEFAULTS), this(routed, Evidence::Routes)];
            assert_eq!(refusal(&ranges(DEFAULTS), Cluster::Existing, &nodes), None);
            assert!(refusal(&ranges(DEFAULTS), Cluster::New, &nodes).is_some());
        }

        let nodes = [other(DEFAULTS), this("10.52.0.0/24", Evidence::Routes)];
        assert_eq!(refusal(&ranges("10.52.0.0/16 10.43.0.0/16"), Cluster::Existing, &nodes), None);
    }

    #[test]
    fn an_upgrade_that_has_lost_its_ranges_is_refused() {
        let nodes = [other(DEFAULTS), this("10.52.0.0/24 10.53.0.0/16", Evidence::Routes)];
        for wanted in [DEFAULTS, "10.52.0.0/16 10.43.0.0/16", "10.42.0.0/16 10.53.0.0/16"] {
            assert!(refusal(&ranges(wanted), Cluster::Existing, &nodes).is_some(), "{wanted}");
        }
    }

    #[test]
    fn one_shared_range_does_not_excuse_another() {
        let nodes = [other(DEFAULTS), this("10.52.0.0/16 10.43.0.0/16", Evidence::Record)];
        assert!(refusal(&ranges(DEFAULTS), Cluster::Existing, &nodes).is_some());
    }

    #[test]
    fn an_earlier_start_with_other_ranges_is_no_excuse() {
        let nodes = [other(DEFAULTS), this("10.52.0.0/24 10.53.0.0/16", Evidence::Record)];
        for cluster in [Cluster::New, Cluster::Existing] {
            assert!(refusal(&ranges(DEFAULTS), cluster, &nodes).is_some());
            assert!(refusal(&ranges("10.52.0.0/16 10.43.0.0/16"), cluster, &nodes).is_some());
        }
    }

    #[test]
    fn only_a_new_cluster_is_told_to_choose_other_ranges() {
        expect!["the range 10.42.0.0/16 is in use on this machine: the node with the data directory /srv/a b has 10.42.0.0/24; set --cluster-cidr and --service-cidr to unused ranges, or stop that node and its pods with `skiff killall --data-dir '/srv/a b'`"]
            .assert_eq(&refusal(&ranges(DEFAULTS), Cluster::New, &[other("10.42.0.0/24")]).unwrap());

        let hidden = Node { owner: Owner::Unknown { bridge: "skiff0123abcd".into() }, ..other("10.43.0.0/16") };
        expect!["the range 10.43.0.0/16 is in use on this machine: the node with the bridge skiff0123abcd has 10.43.0.0/16; give this node the ranges that its cluster was created with, run it on another machine, or stop that node and its pods with `skiff killall --data-dir DIR`"]
            .assert_eq(&refusal(&ranges(DEFAULTS), Cluster::Existing, &[hidden]).unwrap());
    }
}
