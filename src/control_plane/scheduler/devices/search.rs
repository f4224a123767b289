//! Finds devices for all open claims of a pod on one node, by backtracking.
//!
//! Requests are served in order, each with its first alternative and the first devices that let the rest succeed.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};

use super::allocation::Allocation;
use super::capacity::{self, quantity};
use super::pools::{Offer, PoolState, Pools, consumption};
use super::requests::{Alternative, ClaimRequests};
use crate::cluster::Cluster;
use skiff_client::ObjectView;
use skiff_object::Quantity;
use skiff_object::cel::Budget;
use skiff_object::view::{CLAIM_DEVICES_MAX, DeviceConstraint, DeviceTaintRule, Node};

/// The search is exponential, and other pods wait for it. These count the devices tried.
const NODE_STEPS_MAX: usize = 100_000;
const CYCLE_STEPS_MAX: usize = 1_000_000;
/// Of all claims together. It limits the depth of the recursion.
const POD_DEVICES_MAX: usize = 256;

#[derive(Clone, Debug, thiserror::Error)]
pub enum AllocationError {
    #[error("cannot allocate all claims")]
    NoFit,
    #[error("request {request}: device class {class} does not exist")]
    NoClass { request: String, class: String },
    #[error("claim {claim}: number of requested devices {count} exceeds the claim limit of {CLAIM_DEVICES_MAX}")]
    TooMany { claim: String, count: usize },
    #[error("{origin}: CEL compile error: {message}")]
    Compile { origin: String, message: String },
    #[error("{origin}: CEL runtime error: {message}")]
    Runtime { origin: String, message: String },
    #[error("invalid resource pools were encountered")]
    InvalidPool,
    #[error("a request asks for all devices, but a resource pool is invalid or currently being updated")]
    UnknownTotal,
    #[error("gave up allocating devices: the claims allow too many combinations")]
    TooCostly,
}

/// What the searches of one scheduling cycle share.
pub struct Allocator {
    pools: Pools,
    rules: Vec<ObjectView<DeviceTaintRule>>,
    selector_budget: Budget,
    steps_left: Cell<usize>,
}

/// A device that is chosen for a request.
pub struct Pick<'a> {
    pub claim: usize,
    pub alternative: &'a Alternative,
    pub offer: Offer<'a>,
    /// Empty unless the device is shared.
    pub consumed: BTreeMap<&'a str, Quantity>,
}

struct Search<'a> {
    allocator: &'a Allocator,
    claims: &'a [&'a ClaimRequests],
    offers: Vec<Offer<'a>>,
    has_all_pools: bool,
    /// By the indexes of claim, request and alternative.
    candidates: HashMap<Position, Candidates>,
    picks: Vec<Pick<'a>>,
    steps_left: usize,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Position {
    claim: usize,
    request: usize,
    alternative: usize,
}

/// The offers that suit an alternative. Selectors run only as far as needed, so a device that is never considered cannot fail them.
#[derive(Default)]
struct Candidates {
    found: Vec<usize>,
    examined: usize,
}

impl Allocator {
    pub fn new(cluster: &Cluster) -> Self {
        Self {
            pools: Pools::default(),
            rules: cluster.snap.list(""),
            selector_budget: Budget::new(Budget::PER_OBJECT),
            steps_left: Cell::new(CYCLE_STEPS_MAX),
        }
    }

    /// One allocation for each claim.
    pub fn allocate(
        &self,
        cluster: &Cluster,
        node: &ObjectView<Node>,
        claims: &[&ClaimRequests],
    ) -> Result<Vec<Allocation>, AllocationError> {
        let pools = self.pools.reachable(cluster, node);
        let steps = self.steps_left.get().min(NODE_STEPS_MAX);
        let mut search = Search {
            allocator: self,
            claims,
            offers: pools.iter().flat_map(|pool| pool.offers(node)).collect(),
            has_all_pools: pools.iter().all(|pool| pool.state == PoolState::Usable),
            candidates: HashMap::new(),
            picks: Vec::new(),
            steps_left: steps,
        };
        let found = search.serve(Position::default());
        self.steps_left.set(self.steps_left.get() - (steps - search.steps_left));

        if !found? {
            let has_invalid = pools.iter().any(|pool| pool.state == PoolState::Invalid);
            return Err(if has_invalid { AllocationError::InvalidPool } else { AllocationError::NoFit });
        }
        let allocation = |(index, claim): (usize, &&ClaimRequests)| {
            let picks: Vec<&Pick> = search.picks.iter().filter(|pick| pick.claim == index).collect();
            Allocation::new(&claim.spec, &picks, node.name())
        };
        Ok(claims.iter().enumerate().map(allocation).collect())
    }
}

impl<'a> Search<'a> {
    /// Serves the request at `at` and all after it. On failure the picks are as before.
    fn serve(&mut self, mut at: Position) -> Result<bool, AllocationError> {
        while self.claims.get(at.claim).is_some_and(|claim| at.request >= claim.requests.len()) {
            at = Position { claim: at.claim + 1, ..Position::default() };
        }
        let Some(claim) = self.claims.get(at.claim) else { return Ok(true) };

        for (index, alternative) in claim.requests[at.request].iter().enumerate() {
            let at = Position { alternative: index, ..at };
            let count = match alternative.count() {
                Some(count) => count,
                None => self.count_all(at)?,
            };
            let in_claim = self.picks.iter().filter(|pick| pick.claim == at.claim).count();
            let is_within_limits =
                (1..=CLAIM_DEVICES_MAX - in_claim).contains(&count) && self.picks.len() + count <= POD_DEVICES_MAX;
            if is_within_limits && self.pick(at, 0, count)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Picks `missing` more devices for the alternative, among its candidates from the index `from` on.
    fn pick(&mut self, at: Position, from: usize, missing: usize) -> Result<bool, AllocationError> {
        if missing == 0 {
            return self.serve(Position { claim: at.claim, request: at.request + 1, alternative: 0 });
        }

        let mut index = from;
        // It ends as soon as too few are left.
        while self.candidate(at, index + missing - 1)?.is_some()
            && let Some(offer) = self.candidate(at, index)?
        {
            self.steps_left = self.steps_left.checked_sub(1).ok_or(AllocationError::TooCostly)?;
            index += 1;
            let Some(pick) = self.fitting(at, offer) else { continue };

            self.picks.push(pick);
            if self.pick(at, index, missing - 1)? {
                return Ok(true);
            }
            self.picks.pop();
        }
        Ok(false)
    }

    /// For a request for all devices, those that are taken count too, so that it fails instead of getting fewer.
    fn count_all(&self, at: Position) -> Result<usize, AllocationError> {
        if !self.has_all_pools {
            return Err(AllocationError::UnknownTotal);
        }
        let selects = |offer| self.alternative(at).selects(offer, &self.allocator.selector_budget).map(usize::from);
        self.offers.iter().map(selects).sum()
    }

    fn candidate(&mut self, at: Position, index: usize) -> Result<Option<Offer<'a>>, AllocationError> {
        let alternative = self.alternative(at);
        let Allocator { rules, selector_budget, .. } = self.allocator;
        let candidates = self.candidates.entry(at).or_default();

        while candidates.found.len() <= index
            && let Some(offer) = self.offers.get(candidates.examined)
        {
            if alternative.may_take(offer, rules) && alternative.selects(offer, selector_budget)? {
                candidates.found.push(candidates.examined);
            }
            candidates.examined += 1;
        }
        Ok(candidates.found.get(index).map(|found| self.offers[*found]))
    }

    fn alternative(&self, at: Position) -> &'a Alternative {
        &self.claims[at.claim].requests[at.request][at.alternative]
    }

    /// `None` if the device does not go together with the earlier picks.
    fn fitting(&self, at: Position, offer: Offer<'a>) -> Option<Pick<'a>> {
        let alternative = self.alternative(at);
        let is_shared = offer.device.allow_multiple_allocations;
        let is_admin = alternative.spec.admin_access;

        let conflicts = |other: &Pick| other.offer.is(&offer) && (!is_admin || other.claim == at.claim);
        if !is_shared && self.picks.iter().any(conflicts) {
            return None;
        }
        let consumed = if is_shared {
            capacity::consumed(offer.device, &alternative.spec.capacity.requests)?
        } else {
            BTreeMap::new()
        };
        let pick = Pick { claim: at.claim, alternative, offer, consumed };

        let constraints = &self.claims[at.claim].spec.constraints;
        let has_room = is_admin || (self.has_capacity(&pick) && self.has_counters(&offer));
        (has_room && constraints.iter().all(|constraint| self.satisfies(constraint, &pick))).then_some(pick)
    }

    /// The picks that take something away from others.
    fn consuming(&self) -> impl Iterator<Item = &Pick<'a>> {
        self.picks.iter().filter(|pick| !pick.alternative.spec.admin_access)
    }

    fn has_capacity(&self, pick: &Pick) -> bool {
        pick.consumed.iter().all(|(name, amount)| {
            let by_others = pick.offer.used().and_then(|used| used.capacity.get(*name));
            let by_picks =
                self.consuming().filter(|it| it.offer.is(&pick.offer)).filter_map(|it| it.consumed.get(name));
            let total = by_others.into_iter().chain(by_picks).fold(*amount, |sum, amount| sum + *amount);
            total <= quantity(&pick.offer.device.capacity[*name].value)
        })
    }

    /// A shared device consumes its counters once.
    fn has_counters(&self, offer: &Offer<'a>) -> bool {
        let is_counted = || offer.used().is_some() || self.consuming().any(|pick| pick.offer.is(offer));
        if offer.device.consumes_counters.is_empty() || is_counted() {
            return true;
        }

        let mut new = vec![*offer];
        for Pick { offer: other, .. } in self.consuming() {
            if std::ptr::eq(other.pool, offer.pool) && other.used().is_none() && !new.iter().any(|it| it.is(other)) {
                new.push(*other);
            }
        }
        consumption(offer.device).all(|(set, name, _)| {
            let amounts = new.iter().flat_map(|it| consumption(it.device)).filter(|it| (it.0, it.1) == (set, name));
            amounts.fold(Quantity::ZERO, |sum, (.., amount)| sum + amount) <= offer.pool.counter_left(set, name)
        })
    }

    fn satisfies(&self, constraint: &DeviceConstraint, pick: &Pick<'a>) -> bool {
        let applies = |other: &&Pick| other.claim == pick.claim && other.alternative.is_among(&constraint.requests);
        if !applies(&pick) {
            return true;
        }
        // One of a kind that skiff does not know is never satisfied.
        let Some(name) = constraint.match_attribute.as_ref().or(constraint.distinct_attribute.as_ref()) else {
            return false;
        };

        let value_of = |pick: &Pick<'a>| pick.offer.device.attribute(&pick.offer.pool.driver, name);
        let must_match = constraint.match_attribute.is_some();
        let value = value_of(pick);
        value.is_some() && self.picks.iter().filter(applies).all(|other| (value_of(other) == value) == must_match)
    }
}
