//! Pod counts by topology domain, for spreading and affinity.
//!
//! The pods of one workload ask the same questions. So the answers are cached, and each pod that comes or goes updates
//! them. A change of the nodes or of a namespace drops them; they are then read from the [`PodIndex`] again.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::HashMap;

use super::info::{NodeId, NodeInfo, PodInfo};
use super::pod_index::PodIndex;
use super::selector::{PodSelector, Term};
use skiff_client::Snapshot;
use skiff_object::StringMap;
use skiff_object::view::{NodeSelector, PodSpec, Toleration, untolerated};

pub const HOSTNAME: &str = "kubernetes.io/hostname";
pub const ZONE: &str = "topology.kubernetes.io/zone";

/// Entries of each cache. Every cached tally costs one match for each pod that comes or goes.
const CACHED_MAX: usize = 128;
/// Fewer pods are counted again for each cycle, so that small workloads do not displace large ones.
const CACHED_PODS_MIN: usize = 32;

/// Conditions on nodes. The default has none.
#[derive(Clone, Default, PartialEq)]
pub struct NodeSet {
    pub selector: StringMap,
    pub affinity: Option<NodeSelector>,
    /// `None` ignores taints.
    pub tolerations: Option<Vec<Toleration>>,
    /// Labels that a node must have.
    pub keys: Vec<String>,
}

/// A division of nodes into domains.
#[derive(Clone, PartialEq)]
pub struct Topology {
    /// The label whose values are the domains. `None` makes each node with a hostname label a domain.
    pub key: Option<String>,
    /// Only pods on these nodes are counted.
    pub nodes: NodeSet,
}

/// Which pods to count.
#[derive(Clone, PartialEq)]
pub enum Pods {
    /// Those that match all selectors.
    Matching(Vec<PodSelector>),
    /// Those that match and are not terminating.
    Live(PodSelector),
    Having(Arc<Term>),
}

/// Domains are numbered from zero.
pub type Domain = u32;

struct Domains {
    /// By node: its domain, and whether its pods are counted.
    of_node: Vec<Option<(Domain, bool)>>,
    /// How many domains have a node whose pods are counted.
    eligible: usize,
}

/// The number of certain pods in each domain.
#[derive(Clone)]
pub struct Tally {
    pods: Arc<Pods>,
    domains: Arc<Domains>,
    /// Without the domains that have none.
    counts: HashMap<Domain, i64>,
    /// How many domains have each of those counts.
    histogram: BTreeMap<i64, usize>,
    total: i64,
}

#[derive(Default)]
pub struct TopologyCache {
    orders: Recent<NodeSet, Arc<[NodeId]>>,
    domains: Recent<Topology, Arc<Domains>>,
    tallies: Recent<(Pods, Topology), Arc<Tally>>,
}

/// The most recently used entry is the last.
struct Recent<K, V>(RefCell<Vec<(K, V)>>);

impl NodeSet {
    /// The nodes that the pod's selector and required affinity allow.
    pub fn selected_by(spec: &PodSpec) -> Self {
        let affinity = spec.affinity.as_ref().and_then(|it| it.node_affinity.as_ref()?.required.clone());
        Self { selector: spec.node_selector.clone(), affinity, ..Self::default() }
    }

    fn contains(&self, info: &NodeInfo) -> bool {
        let Some(node) = &info.node else { return false };
        let labels = &node.meta().labels;
        let tolerate = |all: &Vec<_>| untolerated(&node.spec.taints, all, &["NoSchedule", "NoExecute"]).is_none();
        self.selector.iter().all(|(key, value)| labels.get(key) == Some(value))
            && self.affinity.as_ref().is_none_or(|required| required.matches(labels, &info.name))
            && self.tolerations.as_ref().is_none_or(tolerate)
            && self.keys.iter().all(|key| labels.contains_key(key))
    }
}

impl Topology {
    /// All nodes, by the value of a label.
    pub fn by(key: &str) -> Self {
        Self { key: Some(key.to_owned()), nodes: NodeSet::default() }
    }

    pub fn each_node() -> Self {
        Self { key: None, nodes: NodeSet::default() }
    }
}

impl Pods {
    /// How often the pod counts: it may have a term twice.
    fn count(&self, pod: &PodInfo, snap: &Snapshot) -> i64 {
        match self {
            Self::Matching(selectors) => selectors.iter().all(|selector| selector.matches(&pod.pod, snap)).into(),
            Self::Live(selector) => (!pod.pod.is_deleting() && selector.matches(&pod.pod, snap)).into(),
            Self::Having(term) => pod.terms.iter().filter(|other| *other == term).count() as i64,
        }
    }
}

impl Domains {
    fn new(topology: &Topology, nodes: &[NodeInfo]) -> Self {
        let mut known: HashMap<&str, (Domain, bool)> = HashMap::default();
        let mut of_node = vec![None; nodes.len()];
        for (info, place) in nodes.iter().zip(&mut of_node) {
            let Some(value) = info.label(topology.key.as_deref().unwrap_or(HOSTNAME)) else { continue };
            let value = if topology.key.is_some() { value } else { &info.name };
            let is_counted = topology.nodes.contains(info);
            let next = known.len() as Domain;
            let (domain, is_eligible) = known.entry(value).or_insert((next, false));
            *is_eligible |= is_counted;
            *place = Some((*domain, is_counted));
        }
        Self { of_node, eligible: known.values().filter(|(_, is_eligible)| *is_eligible).count() }
    }

    fn of(&self, node: NodeId) -> Option<(Domain, bool)> {
        *self.of_node.get(node as usize)?
    }
}

impl Tally {
    /// `None` if the node lacks the label.
    pub fn domain(&self, info: &NodeInfo) -> Option<Domain> {
        self.domains.of(info.id).map(|(domain, _)| domain)
    }

    pub fn count(&self, domain: Domain) -> i64 {
        self.counts.get(&domain).copied().unwrap_or(0)
    }

    /// The count of the node's domain, with the pods that are imagined on it or off it.
    pub fn around(&self, info: &NodeInfo, snap: &Snapshot) -> Option<i64> {
        Some(self.count(self.domain(info)?) + self.imagined(info, snap))
    }

    /// What the pods that are imagined on the node or off it add to its domain.
    pub fn imagined(&self, info: &NodeInfo, snap: &Snapshot) -> i64 {
        if info.imagined.is_empty() || self.domains.of(info.id).is_none_or(|(_, is_counted)| !is_counted) {
            return 0;
        }
        info.imagined.iter().map(|(pod, sign)| sign * self.pods.count(pod, snap)).sum()
    }

    pub fn total(&self) -> i64 {
        self.total
    }

    pub fn eligible_domains(&self) -> usize {
        self.domains.eligible
    }

    /// How many domains the nodes are in. Those without the label are one more.
    pub fn distinct_domains<'n>(&self, nodes: impl Iterator<Item = &'n NodeInfo>) -> usize {
        let unlabelled = self.domains.of_node.len();
        let mut bits = vec![0u64; unlabelled / 64 + 1];
        for at in nodes.map(|info| self.domain(info).map_or(unlabelled, |domain| domain as usize)) {
            bits[at / 64] |= 1 << (at % 64);
        }
        bits.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// The two lowest counts among the eligible domains. `i64::MAX` stands for a domain that does not exist.
    pub fn lowest(&self) -> [i64; 2] {
        let empty = (0, self.domains.eligible.saturating_sub(self.counts.len()));
        let all = [empty].into_iter().chain(self.histogram.iter().map(|(count, domains)| (*count, *domains)));
        let mut counts = all.flat_map(|(count, domains)| std::iter::repeat_n(count, domains));
        [(); 2].map(|()| counts.next().unwrap_or(i64::MAX))
    }

    fn add(&mut self, node: NodeId, by: i64) {
        let Some((domain, true)) = self.domains.of(node) else { return };
        let before = self.counts.remove(&domain).unwrap_or(0);
        match self.histogram.get_mut(&before) {
            Some(domains) if *domains > 1 => *domains -= 1,
            _ => _ = self.histogram.remove(&before),
        }
        if before + by != 0 {
            self.counts.insert(domain, before + by);
            *self.histogram.entry(before + by).or_default() += 1;
        }
        self.total += by;
    }
}

impl TopologyCache {
    /// The nodes of the set. Zones take turns, so that a search that stops early has seen all of them.
    pub fn order(&self, set: NodeSet, nodes: &[NodeInfo]) -> Arc<[NodeId]> {
        self.orders.get(&set).unwrap_or_else(|| {
            let mut seen: HashMap<Option<&str>, usize> = HashMap::default();
            let mut turns = Vec::new();
            for info in nodes.iter().filter(|info| set.contains(info)) {
                let turn = seen.entry(info.label(ZONE)).or_default();
                *turn += 1;
                turns.push((*turn, info.id));
            }
            turns.sort_unstable();
            self.orders.put(set, turns.into_iter().map(|(_, id)| id).collect())
        })
    }

    pub fn tally(&self, query: (Pods, Topology), nodes: &[NodeInfo], index: &PodIndex, snap: &Snapshot) -> Arc<Tally> {
        if let Some(tally) = self.tallies.get(&query) {
            return tally;
        }
        let (pods, topology) = &query;
        let new_domains = || self.domains.put(topology.clone(), Arc::new(Domains::new(topology, nodes)));
        let mut tally = Tally {
            pods: Arc::new(pods.clone()),
            domains: self.domains.get(topology).unwrap_or_else(new_domains),
            counts: HashMap::default(),
            histogram: BTreeMap::new(),
            total: 0,
        };

        let candidates = match pods {
            Pods::Matching(selectors) => selectors.first().map(|it| index.maybe_matching(it)).unwrap_or_default(),
            Pods::Live(selector) => index.maybe_matching(selector),
            Pods::Having(term) => index.maybe_having(term),
        };
        for (pod, node) in &candidates {
            match pods.count(pod, snap) {
                0 => (),
                count => tally.add(*node, count),
            }
        }
        let tally = Arc::new(tally);
        if candidates.len() < CACHED_PODS_MIN { tally } else { self.tallies.put(query, tally) }
    }

    /// `sign` is 1 for a pod that came to the node, and -1 for one that left.
    pub fn count(&mut self, pod: &PodInfo, node: NodeId, sign: i64, snap: &Snapshot) {
        for ((pods, _), tally) in self.tallies.0.get_mut() {
            match pods.count(pod, snap) {
                0 => (),
                count => Arc::make_mut(tally).add(node, sign * count),
            }
        }
    }

    /// Drops what depends on the taints of nodes.
    pub fn forget_taints(&mut self) {
        self.domains.0.get_mut().retain(|(topology, _)| topology.nodes.tolerations.is_none());
        self.tallies.0.get_mut().retain(|((_, topology), _)| topology.nodes.tolerations.is_none());
    }

    /// Drops what may depend on the labels of namespaces.
    pub fn forget_namespaces(&mut self) {
        self.tallies.0.get_mut().retain(|((pods, _), _)| match pods {
            Pods::Matching(selectors) => selectors.iter().all(|selector| selector.namespace_selector.is_none()),
            Pods::Live(_) | Pods::Having(_) => true,
        });
    }
}

impl<K, V> Default for Recent<K, V> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<K: PartialEq, V: Clone> Recent<K, V> {
    fn get(&self, key: &K) -> Option<V> {
        let mut entries = self.0.borrow_mut();
        let at = entries.iter().rposition(|(known, _)| known == key)?;
        entries[at..].rotate_left(1);
        entries.last().map(|(_, value)| value.clone())
    }

    fn put(&self, key: K, value: V) -> V {
        let mut entries = self.0.borrow_mut();
        if entries.len() >= CACHED_MAX {
            entries.remove(0);
        }
        entries.push((key, value.clone()));
        value
    }
}
