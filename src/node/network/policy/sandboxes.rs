//! The sandboxes of this node, and the policies that hold for them. Pure.
//!
//! A sandbox exists for as long as it has addresses, whatever the API says of its pod. It loses its isolation only if a
//! server confirms that the pod stays and that no policy selects it. The caches cannot tell: after a restore, or the
//! deletion of a namespace, they may lose the policy before the pod.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::gate::StartingPod;
use super::model::{self, Direction, Held, Starting};
use crate::cni::Allocations;
use skiff_client::{ObjectView, Snapshot};
use skiff_object::kind::{NAMESPACE, NETWORK_POLICY};
use skiff_object::view::{NetworkPolicy, Pod};
use skiff_object::{Object, Revision, StringMap};

/// Of a mirror pod. It has the UID of the static pod.
const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Sandboxes {
    by_id: BTreeMap<String, Sandbox>,
    /// The policies of the sandboxes, by `namespace/name/revision`.
    policies: BTreeMap<String, SavedPolicy>,
    #[serde(skip)]
    pub is_unsaved: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Sandbox {
    ips: Vec<IpAddr>,
    /// Of its pod. Both are empty until they are known.
    uid: String,
    namespace: String,
    /// As last seen. `None` if this node has never seen the pod in the API.
    labels: Option<StringMap>,
    /// The last policies that selected it.
    policies: BTreeMap<Direction, Vec<String>>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedPolicy {
    namespace: String,
    name: String,
    revision: u64,
    json: String,
}

/// What the API says. `cluster` contains policies and namespaces.
pub struct Declared<'a> {
    /// Those of this node.
    pub pods: Vec<ObjectView<Pod>>,
    pub cluster: &'a Snapshot,
}

impl Sandboxes {
    /// Follows the allocations. `starting` are the pods at the gate.
    pub fn set_allocations(&mut self, allocations: Allocations, starting: &[StartingPod]) {
        let mut current = BTreeMap::new();
        for (id, ips) in allocations {
            let known = self.by_id.get(&id).cloned().unwrap_or_default();
            let sandbox = match starting.iter().rfind(|pod| pod.ips.iter().any(|ip| ips.contains(ip))) {
                Some(pod) if pod.uid != known.uid => {
                    // An earlier sandbox knows the pod, also if the API no longer does.
                    let earlier = self.by_id.values().find(|it| it.uid == pod.uid).cloned().unwrap_or_default();
                    Sandbox { uid: pod.uid.clone(), namespace: pod.namespace.clone(), ..earlier }
                }
                _ => known,
            };
            current.insert(id, Sandbox { ips, ..sandbox });
        }

        self.is_unsaved |= current != self.by_id;
        self.by_id = current;
    }

    /// Notes the labels of each sandbox, and the policies that select it.
    pub fn observe(&mut self, declared: &Declared) {
        for sandbox in self.by_id.values_mut() {
            let before = sandbox.clone();
            if let Some(pod) = sandbox.pod(declared) {
                sandbox.uid = runtime_uid(pod).to_owned();
                sandbox.namespace = pod.namespace().to_owned();
                sandbox.labels = Some(pod.meta().labels.clone());
            }

            for direction in Direction::BOTH {
                let mut ids = Vec::new();
                for policy in sandbox.selecting(declared, direction) {
                    let id = format!("{}/{}/{}", policy.namespace(), policy.name(), policy.object().revision());
                    self.policies.entry(id.clone()).or_insert_with(|| SavedPolicy::of(&policy));
                    ids.push(id);
                }
                if !ids.is_empty() {
                    sandbox.policies.insert(direction, ids);
                }
            }
            self.is_unsaved |= *sandbox != before;
        }

        let used: BTreeSet<&String> = self.by_id.values().flat_map(|it| it.policies.values().flatten()).collect();
        self.policies.retain(|id, _| used.contains(id));
    }

    /// The namespaces of the sandboxes whose isolation seems to have ended.
    pub fn to_confirm(&self, cached: &Declared) -> BTreeSet<String> {
        let seems_free = |it: &&Sandbox| it.policies.keys().any(|direction| it.is_free(cached, *direction));
        self.by_id.values().filter(seems_free).map(|sandbox| sandbox.namespace.clone()).collect()
    }

    /// Ends the isolation that a server's answer no longer has. It has to contain the namespace of the sandbox.
    pub fn release(&mut self, confirmed: &Declared) {
        for sandbox in self.by_id.values_mut() {
            for direction in Direction::BOTH {
                if sandbox.is_free(confirmed, direction) {
                    self.is_unsaved |= sandbox.policies.remove(&direction).is_some();
                }
            }
        }
    }

    /// The addresses of the pods of this node. A status may lack them, or have those that another pod has by now.
    pub fn addresses(&self, declared: &Declared) -> Starting {
        let mut addresses = Starting::new();
        for sandbox in self.by_id.values() {
            if let Some(pod) = sandbox.pod(declared) {
                addresses.entry(pod.uid().to_owned()).or_default().extend(&sandbox.ips);
            }
        }

        let taken: BTreeSet<&IpAddr> = self.by_id.values().flat_map(|sandbox| &sandbox.ips).collect();
        for pod in &declared.pods {
            let reported = || model::reported_ips(pod).into_iter().filter(|ip| !taken.contains(ip)).collect();
            addresses.entry(pod.uid().to_owned()).or_insert_with(reported);
        }
        addresses
    }

    /// The isolation that does not follow from the API's objects.
    pub fn held(&self, declared: &Declared) -> Vec<Held> {
        let mut held = Vec::new();
        for (id, sandbox) in &self.by_id {
            let has_pod = sandbox.pod(declared).is_some_and(|pod| !pod.is_terminal());
            for direction in Direction::BOTH {
                let policies = match sandbox.policies.get(&direction) {
                    Some(_) if has_pod && !sandbox.selecting(declared, direction).is_empty() => continue,
                    Some(ids) => {
                        ids.iter().filter_map(|id| Some((id.clone(), self.policies.get(id)?.view()?))).collect()
                    }
                    None if sandbox.is_unknown_and_may_be_selected(declared, direction) => Vec::new(),
                    None => continue,
                };
                held.push(Held { sandbox: id.clone(), ips: sandbox.ips.clone(), direction, policies });
            }
        }
        held
    }
}

impl Sandbox {
    fn pod<'a>(&self, declared: &'a Declared) -> Option<&'a ObjectView<Pod>> {
        let mut pods = declared.pods.iter().filter(|pod| !pod.spec.host_network);
        // Earlier versions kept no record.
        if self.uid.is_empty() {
            let has_address = |pod: &Pod| model::reported_ips(pod).iter().any(|ip| self.ips.contains(ip));
            return pods.find(|pod| !pod.is_terminal() && has_address(pod));
        }

        // Anybody can set the annotation of a mirror pod.
        let is_mirror = |pod: &&ObjectView<Pod>| pod.namespace() == self.namespace && runtime_uid(pod) == self.uid;
        pods.clone().find(|pod| pod.uid() == self.uid).or_else(|| pods.find(is_mirror))
    }

    fn selecting(&self, declared: &Declared, direction: Direction) -> Vec<ObjectView<NetworkPolicy>> {
        let Some(labels) = &self.labels else { return Vec::new() };
        model::selecting(declared.cluster, &self.namespace, labels, direction)
    }

    /// The empty namespace stands for all.
    fn is_unknown_and_may_be_selected(&self, declared: &Declared, direction: Direction) -> bool {
        let policies = || declared.cluster.list::<NetworkPolicy>(&self.namespace);
        self.labels.is_none() && policies().iter().any(|policy| model::has_direction(policy, direction))
    }

    /// Whether its pod stays, and no policy selects that.
    fn is_free(&self, declared: &Declared, direction: Direction) -> bool {
        let Some(pod) = self.pod(declared).filter(|pod| pod.is_active()) else { return false };
        let namespace = declared.cluster.object(&NAMESPACE.key("", pod.namespace()));
        namespace.is_some_and(|namespace| !namespace.meta().is_deleting())
            && model::selecting(declared.cluster, pod.namespace(), &pod.meta().labels, direction).is_empty()
    }
}

impl SavedPolicy {
    fn of(policy: &ObjectView<NetworkPolicy>) -> Self {
        Self {
            namespace: policy.namespace().to_owned(),
            name: policy.name().to_owned(),
            revision: policy.object().revision().0,
            json: String::from_utf8_lossy(&policy.object().bytes()).into_owned(),
        }
    }

    fn view(&self) -> Option<ObjectView<NetworkPolicy>> {
        let key = NETWORK_POLICY.key(&self.namespace, &self.name);
        ObjectView::new(&Object::new(key, Revision(self.revision), self.json.clone().into()))
    }
}

/// The UID by which the container runtime knows the pod.
fn runtime_uid(pod: &ObjectView<Pod>) -> &str {
    pod.meta().annotation(MIRROR_ANNOTATION).unwrap_or(pod.uid())
}

#[cfg(test)]
#[path = "sandboxes_tests.rs"]
mod tests;
