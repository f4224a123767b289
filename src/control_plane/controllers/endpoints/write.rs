//! Writes groups of endpoints as the slices of any owner.

use std::collections::BTreeMap;

use super::pack::{EndpointId, pack};
use crate::runtime::Plan;
use skiff_client::ObjectView;
use skiff_object::kind::ENDPOINT_SLICE;
use skiff_object::tree::json;
use skiff_object::view::EndpointSlice;
use skiff_object::{StringMap, Tree, TreePath};

/// What all slices of one owner and address family have in common.
pub struct Slices {
    pub namespace: String,
    pub prefix: String,
    pub owner: Tree,
    pub labels: Tree,
    /// The desired annotations. `None` leaves them unchanged.
    pub annotations: Option<StringMap>,
    pub family: &'static str,
    /// Keep one empty slice when there are no endpoints.
    pub placeholder: bool,
    /// A terminating owner gets no new slices: the garbage collector may be deleting them.
    pub may_create: bool,
}

/// Endpoints by the ports they have in common.
#[derive(Default)]
pub struct Groups(BTreeMap<String, Group>);

#[derive(Default)]
pub struct Group {
    pub desired: BTreeMap<EndpointId, Tree>,
    slices: Vec<ObjectView<EndpointSlice>>,
    ports: Tree,
}

impl Groups {
    pub fn add(&mut self, ports: Vec<Tree>, endpoint: Tree) {
        let group = self.group(Tree::Array(ports));
        group.desired.insert(id(&endpoint), endpoint);
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Group> {
        self.0.values_mut()
    }

    fn group(&mut self, ports: Tree) -> &mut Group {
        let group = self.0.entry(ports.to_string()).or_default();
        group.ports = ports;
        group
    }
}

/// An endpoint is identified by its addresses, pod and hostname.
fn id(endpoint: &Tree) -> EndpointId {
    let addresses: Vec<&str> = endpoint.items("addresses").iter().filter_map(Tree::as_str).collect();
    format!("{}|{}|{}", addresses.join(","), endpoint.text("targetRef.uid"), endpoint.text("hostname"))
}

impl Slices {
    /// Makes the `existing` slices hold `groups`.
    pub fn write(&self, mut groups: Groups, existing: Vec<ObjectView<EndpointSlice>>, plan: &mut Plan) {
        for slice in existing {
            let ports = slice.object().tree().get("ports").filter(|ports| !ports.is_null()).cloned();
            groups.group(ports.unwrap_or(json!([]))).slices.push(slice);
        }
        let mut unused = Vec::new();
        let mut missing = Vec::new();
        let mut used = 0;
        for group in groups.0.into_values() {
            let now: Vec<Vec<Tree>> =
                group.slices.iter().map(|slice| slice.object().tree().items("endpoints").to_vec()).collect();
            let packing = pack(&now, group.desired, id);
            for (slice, endpoints) in group.slices.into_iter().zip(packing.kept) {
                match endpoints {
                    Some(endpoints) => {
                        used += 1;
                        self.update(&slice, &group.ports, endpoints, plan);
                    }
                    None => unused.push(slice),
                }
            }
            missing.extend(packing.added.into_iter().map(|endpoints| (group.ports.clone(), endpoints)));
        }
        if used + missing.len() == 0 && self.placeholder {
            missing.push((json!([]), Vec::new()));
        }
        for (ports, endpoints) in missing {
            match unused.pop() {
                Some(slice) => self.update(&slice, &ports, endpoints, plan),
                None if self.may_create => plan.create(&ENDPOINT_SLICE, self.new_slice(&ports, endpoints)),
                None => (),
            }
        }
        for slice in unused {
            plan.delete(&slice, None);
        }
    }

    fn update(&self, slice: &ObjectView<EndpointSlice>, ports: &Tree, endpoints: Vec<Tree>, plan: &mut Plan) {
        plan.update(slice, |object| {
            let same_ports = object.items("ports") == ports.as_array().map_or(&[][..], Vec::as_slice);
            if object.items("endpoints") != endpoints.as_slice() || !same_ports {
                object.set("endpoints", endpoints);
                object.set("ports", ports.clone());
            }
            object.set("metadata.labels", self.labels.clone());
            self.annotate(object);
        });
    }

    fn new_slice(&self, ports: &Tree, endpoints: Vec<Tree>) -> Tree {
        let mut slice = json!({
            "metadata": {
                "generateName": self.prefix,
                "namespace": self.namespace,
                "labels": self.labels,
                "ownerReferences": [self.owner],
            },
            "addressType": self.family,
            "ports": ports,
            "endpoints": endpoints,
        });
        self.annotate(&mut slice);
        slice
    }

    fn annotate(&self, slice: &mut Tree) {
        let Some(annotations) = &self.annotations else { return };
        slice.unset("metadata.annotations");
        if !annotations.is_empty() {
            slice.set("metadata.annotations", json!(annotations));
        }
    }
}
