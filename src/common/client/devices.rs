//! Dynamic resource allocation: the lookups and rules that the scheduler and the controllers share.

use crate::{ObjectView, Snapshot};
use skiff_object::tree::json;
use skiff_object::view::{ClaimName, Device, DeviceTaintRule, Pod, ResourceClaim, ResourceSlice, Taint};
use skiff_object::{ObjectRef, Tree, TreePath, View};

/// On the claims that the scheduler has allocated. Only those are deallocated when their last pod ends.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";

pub type Claim = ObjectView<ResourceClaim>;
pub type Slice = ObjectView<ResourceSlice>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PoolId<'a> {
    pub driver: &'a str,
    pub pool: &'a str,
}

/// Why a pod cannot use one of its claims, in upstream's words.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnusableClaim {
    #[error("ResourceClaim not created yet")]
    NotGenerated,
    #[error("resourceclaim.resource.k8s.io {0:?} not found")]
    NotFound(String),
    #[error("ResourceClaim {0} was not created for this Pod (Pod is not owner)")]
    NotOwned(String),
}

/// Something by which objects are found.
enum Relation<'a> {
    UsesClaim {
        namespace: &'a str,
        name: &'a str,
    },
    AllocatedFrom(PoolId<'a>),
    SliceOf(PoolId<'a>),
    /// Empty: the slices that are not of one node.
    SliceOn(&'a str),
}

impl Relation<'_> {
    fn name(&self) -> String {
        match self {
            Self::UsesClaim { namespace, name } => format!("/uses-resource-claim/{namespace}/{name}"),
            Self::AllocatedFrom(PoolId { driver, pool }) => format!("/allocated-from/{driver}/{pool}"),
            Self::SliceOf(PoolId { driver, pool }) => format!("/slice-of/{driver}/{pool}"),
            Self::SliceOn(node) => format!("/slice-on/{node}"),
        }
    }
}

/// The names under which the snapshot indexes the object.
pub(crate) fn relations(object: &ObjectRef) -> Vec<String> {
    match object.key().resource() {
        Pod::RESOURCE => {
            let namespace = object.key().namespace();
            let pod = object.view::<Pod>();
            pod.resource_claim_names().map(|name| Relation::UsesClaim { namespace, name }.name()).collect()
        }
        ResourceClaim::RESOURCE => {
            let claim = object.view::<ResourceClaim>();
            let pools = claim.devices().iter().map(|it| PoolId { driver: &it.driver, pool: &it.pool });
            pools.map(|pool| Relation::AllocatedFrom(pool).name()).collect()
        }
        ResourceSlice::RESOURCE => {
            let slice = object.view::<ResourceSlice>();
            vec![Relation::SliceOf(PoolId::of(&slice)).name(), Relation::SliceOn(&slice.spec.node_name).name()]
        }
        _ => Vec::new(),
    }
}

impl<'a> PoolId<'a> {
    pub fn of(slice: &'a ResourceSlice) -> Self {
        Self { driver: &slice.spec.driver, pool: &slice.spec.pool.name }
    }
}

impl Snapshot {
    pub fn pods_with_resource_claim(&self, namespace: &str, name: &str) -> Vec<ObjectView<Pod>> {
        self.by_relation(&Relation::UsesClaim { namespace, name })
    }

    pub fn claims_allocated_from(&self, pool: PoolId<'_>) -> Vec<Claim> {
        self.by_relation(&Relation::AllocatedFrom(pool))
    }

    /// The slices of the pool's newest generation, by name.
    pub fn slices_of(&self, pool: PoolId<'_>) -> Vec<Slice> {
        let mut slices: Vec<Slice> = self.by_relation(&Relation::SliceOf(pool));
        let newest = slices.iter().map(|slice| slice.spec.pool.generation).max();
        slices.retain(|slice| Some(slice.spec.pool.generation) == newest);
        slices
    }

    /// Those that name the node. An empty name gives those that name none.
    pub fn slices_on(&self, node: &str) -> Vec<Slice> {
        self.by_relation(&Relation::SliceOn(node))
    }

    /// The claim for an entry of the pod's `spec.resourceClaims`, if it needs one.
    pub fn resource_claim(&self, pod: &ObjectView<Pod>, name: ClaimName<'_>) -> Result<Option<Claim>, UnusableClaim> {
        let find = |name: &str| self.find(pod.namespace(), name).ok_or_else(|| UnusableClaim::NotFound(name.into()));
        match name {
            ClaimName::NotNeeded => Ok(None),
            ClaimName::NotGeneratedYet => Err(UnusableClaim::NotGenerated),
            ClaimName::Given(name) => find(name).map(Some),
            ClaimName::Generated(name) => {
                let claim: Claim = find(name)?;
                let is_owned = claim.meta().is_controlled_by(pod.uid());
                if is_owned { Ok(Some(claim)) } else { Err(UnusableClaim::NotOwned(name.into())) }
            }
        }
    }

    fn by_relation<V: View>(&self, relation: &Relation<'_>) -> Vec<ObjectView<V>> {
        self.dependents(&relation.name()).filter_map(ObjectView::new).collect()
    }
}

/// The taints that administrators have put on a device.
pub fn taints_by_rule<'a>(
    rules: &'a [ObjectView<DeviceTaintRule>],
    pool: PoolId<'a>,
    device: &'a str,
) -> impl Iterator<Item = &'a Taint> {
    let applies = move |rule: &&ObjectView<DeviceTaintRule>| {
        rule.spec.device_selector.as_ref().is_some_and(|selector| {
            let wanted = [(&selector.driver, pool.driver), (&selector.pool, pool.pool), (&selector.device, device)];
            wanted.iter().all(|(wanted, actual)| wanted.as_ref().is_none_or(|wanted| wanted == actual))
        })
    };
    rules.iter().filter(applies).map(|rule| &rule.spec.taint)
}

pub fn find_device<'a>(slices: &'a [Slice], name: &str) -> Option<&'a Device> {
    slices.iter().flat_map(|slice| &slice.spec.devices).find(|device| device.name == name)
}

/// Adds the pod to the claim's `status.reservedFor`.
pub fn reserve(claim: &mut Tree, pod: &ObjectView<Pod>) {
    let mut consumers = claim.items("status.reservedFor").to_vec();
    consumers.push(json!({"resource": "pods", "name": pod.name(), "uid": pod.uid()}));
    claim.set("status.reservedFor", consumers);
}
