//! The pools that a node can reach, with what is left of their devices, capacities and counters.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::rc::Rc;

use super::capacity::quantity;
use crate::cluster::Cluster;
use skiff_client::ObjectView;
use skiff_client::devices::{PoolId, Slice};
use skiff_object::Quantity;
use skiff_object::view::{Device, Node, NodeSelector, ResourceSliceSpec};

pub struct Pool {
    pub driver: String,
    pub name: String,
    pub state: PoolState,
    slices: Vec<Slice>,
    /// By name, the devices that claims have.
    used: HashMap<String, Use>,
    /// By counter set and counter: what those devices leave.
    counters_left: BTreeMap<String, BTreeMap<String, Quantity>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PoolState {
    Usable,
    /// Its driver is still publishing this generation.
    Incomplete,
    /// Names repeat, or a device consumes a counter that does not exist.
    Invalid,
}

#[derive(Default)]
pub struct Use {
    pub is_exclusive: bool,
    pub capacity: BTreeMap<String, Quantity>,
}

/// A device that a node can reach.
#[derive(Clone, Copy)]
pub struct Offer<'a> {
    pub pool: &'a Pool,
    pub device: &'a Device,
    pub reach: Reach<'a>,
}

/// From where a device can be used.
#[derive(Clone, Copy)]
pub enum Reach<'a> {
    Node(&'a str),
    Selected(&'a NodeSelector),
    AllNodes,
    Nowhere,
}

/// The pools of one scheduling cycle, by driver and name. Each is read once, however many nodes reach it.
#[derive(Default)]
pub struct Pools(RefCell<HashMap<(String, String), Rc<Pool>>>);

impl Pools {
    /// In the order in which they are tried: those whose devices are ready at once come first.
    pub fn reachable(&self, cluster: &Cluster, node: &ObjectView<Node>) -> Vec<Rc<Pool>> {
        let slices = [cluster.snap.slices_on(node.name()), cluster.snap.slices_on("")].concat();
        let is_reached = |slice: &&Slice| {
            let by_device = slice.spec.devices.iter().map(|device| Reach::of_device(&slice.spec, device));
            by_device.chain([Reach::of_slice(&slice.spec)]).any(|reach| reach.includes(node))
        };
        let ids: BTreeSet<PoolId> = slices.iter().filter(is_reached).map(|slice| PoolId::of(slice)).collect();

        let mut known = self.0.borrow_mut();
        let mut read = |id: PoolId| {
            let entry = known.entry((id.driver.to_owned(), id.pool.to_owned()));
            entry.or_insert_with(|| Rc::new(Pool::read(cluster, id))).clone()
        };
        let mut pools: Vec<Rc<Pool>> = ids.into_iter().map(&mut read).collect();
        pools.sort_by_cached_key(|pool| pool.devices().any(|device| !device.binding_conditions.is_empty()));
        pools
    }
}

impl Pool {
    fn read(cluster: &Cluster, id: PoolId<'_>) -> Self {
        let mut used: HashMap<String, Use> = HashMap::new();
        for allocated in cluster.assumed_claims.in_use(&cluster.snap, id) {
            let device = used.entry(allocated.device).or_default();
            device.is_exclusive |= allocated.share_id.is_none();
            for (name, amount) in &allocated.consumed_capacity {
                let sum = device.capacity.entry(name.to_owned()).or_insert(Quantity::ZERO);
                *sum = *sum + quantity(amount);
            }
        }

        let slices = cluster.snap.slices_of(id);
        let is_complete = slices.iter().all(|slice| slice.spec.pool.resource_slice_count == slices.len() as i64);
        let counters_left = counters_left(&slices, &used);
        let state = match (is_complete, &counters_left) {
            (false, _) => PoolState::Incomplete,
            (true, None) => PoolState::Invalid,
            (true, Some(_)) => PoolState::Usable,
        };
        // Nothing is allocated from an invalid pool.
        let counters_left = counters_left.unwrap_or_default();
        Self { driver: id.driver.into(), name: id.pool.into(), state, slices, used, counters_left }
    }

    pub fn id(&self) -> PoolId<'_> {
        PoolId { driver: &self.driver, pool: &self.name }
    }

    pub(crate) fn offers<'a>(&'a self, node: &'a ObjectView<Node>) -> impl Iterator<Item = Offer<'a>> {
        let slices = self.slices.iter().filter(|_| self.state == PoolState::Usable);
        let offers = slices.flat_map(move |slice| {
            let offer = move |device| Offer { pool: self, device, reach: Reach::of_device(&slice.spec, device) };
            slice.spec.devices.iter().map(offer)
        });
        offers.filter(|offer| offer.reach.includes(node))
    }

    pub(crate) fn counter_left(&self, set: &str, counter: &str) -> Quantity {
        self.counters_left.get(set).and_then(|set| set.get(counter)).copied().unwrap_or(Quantity::ZERO)
    }

    fn devices(&self) -> impl Iterator<Item = &Device> {
        self.slices.iter().flat_map(|slice| &slice.spec.devices)
    }
}

/// `None` if the pool is invalid.
fn counters_left(
    slices: &[Slice],
    used: &HashMap<String, Use>,
) -> Option<BTreeMap<String, BTreeMap<String, Quantity>>> {
    let mut left: BTreeMap<String, BTreeMap<String, Quantity>> = BTreeMap::new();
    for set in slices.iter().flat_map(|slice| &slice.spec.shared_counters) {
        let counters = set.counters.iter().map(|(name, counter)| (name.clone(), quantity(&counter.value)));
        if left.insert(set.name.clone(), counters.collect()).is_some() {
            return None;
        }
    }

    let mut names = HashSet::new();
    for device in slices.iter().flat_map(|slice| &slice.spec.devices) {
        if !names.insert(&device.name) {
            return None;
        }
        for (set, name, amount) in consumption(device) {
            let counter = left.get_mut(set)?.get_mut(name)?;
            if used.contains_key(&device.name) {
                *counter = *counter - amount;
            }
        }
    }
    Some(left)
}

/// Counter set, counter and amount.
pub fn consumption(device: &Device) -> impl Iterator<Item = (&str, &str, Quantity)> {
    device.consumes_counters.iter().flat_map(|of_set| {
        of_set.counters.iter().map(|(name, it)| (of_set.counter_set.as_str(), name.as_str(), quantity(&it.value)))
    })
}

impl<'a> Offer<'a> {
    /// What other claims have of it.
    pub fn used(&self) -> Option<&'a Use> {
        self.pool.used.get(&self.device.name)
    }

    pub fn is(&self, other: &Self) -> bool {
        std::ptr::eq(self.device, other.device)
    }
}

impl<'a> Reach<'a> {
    fn of_slice(slice: &'a ResourceSliceSpec) -> Self {
        Self::named_or(&slice.node_name, slice.node_selector.as_ref(), slice.all_nodes.then_some(Self::AllNodes))
    }

    fn of_device(slice: &'a ResourceSliceSpec, device: &'a Device) -> Self {
        if !slice.per_device_node_selection {
            return Self::of_slice(slice);
        }
        Self::named_or(&device.node_name, device.node_selector.as_ref(), device.all_nodes.then_some(Self::AllNodes))
    }

    fn named_or(node: &'a str, selector: Option<&'a NodeSelector>, otherwise: Option<Self>) -> Self {
        let named = (!node.is_empty()).then_some(Self::Node(node));
        named.or(selector.map(Self::Selected)).or(otherwise).unwrap_or(Self::Nowhere)
    }

    fn includes(self, node: &ObjectView<Node>) -> bool {
        match self {
            Self::Node(name) => name == node.name(),
            Self::Selected(selector) => selector.matches(&node.meta().labels, node.name()),
            Self::AllNodes => true,
            Self::Nowhere => false,
        }
    }
}
