//! Extended resources that stand for a DeviceClass: on a node without a device plugin for them, the pod gets a claim.

use std::cmp::Reverse;

use skiff_client::devices::FINALIZER;
use skiff_client::{ObjectView, Snapshot};
use skiff_object::kind::RESOURCE_CLAIM;
use skiff_object::tree::json;
use skiff_object::view::{
    Container, DEVICE_CLASS_PREFIX, DeviceClaim, DeviceClass, DeviceRequest, ExactDeviceRequest, Pod, RequestMapping,
    extended_claim_name,
};
use skiff_object::{Key, Tree};

const ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";

/// An extended resource and its class.
#[derive(Clone)]
pub struct Backed {
    pub resource: String,
    pub class: String,
}

/// The claim that the scheduler is going to create.
#[derive(Clone, Default)]
pub struct NewClaim {
    pub spec: DeviceClaim,
    mappings: Vec<RequestMapping>,
}

/// Of several classes with the same resource, the newest counts.
pub fn class_of(snap: &Snapshot, resource: &str) -> Option<Backed> {
    let class: ObjectView<DeviceClass> = match resource.strip_prefix(DEVICE_CLASS_PREFIX) {
        Some(name) => snap.find("", name)?,
        None => {
            let classes = snap.list::<DeviceClass>("").into_iter();
            let naming = classes.filter(|class| class.spec.extended_resource_name == resource);
            naming.min_by_key(|class| Reverse(class.meta().creation_timestamp))?
        }
    };
    Some(Backed { resource: resource.into(), class: class.name().into() })
}

pub fn claim_key(pod: &ObjectView<Pod>) -> Key {
    RESOURCE_CLAIM.key(pod.namespace(), &extended_claim_name(pod.name(), pod.uid()))
}

impl NewClaim {
    pub fn new(pod: &Pod, resources: &[&Backed]) -> Self {
        let mut claim = Self::default();
        resources.iter().for_each(|backed| claim.add(pod, backed));
        claim.spec.requests.sort_by(|a, b| a.name.cmp(&b.name));
        claim
    }

    fn add(&mut self, pod: &Pod, backed: &Backed) {
        let all = pod.spec.init_containers.iter().chain(&pod.spec.containers).enumerate();
        let wanting = all.filter_map(|(index, container)| Want::of(index, container, &backed.resource));
        let ends_early = |want: &Want| want.index < pod.spec.init_containers.len() && !want.container.is_sidecar();
        let (inits, lasting): (Vec<Want>, Vec<Want>) = wanting.partition(ends_early);

        for want in &lasting {
            self.request(want, want.count, backed);
            self.map(want, want, backed);
        }

        // An init container borrows the devices of containers that start after it. What that leaves open is one request
        // for all init containers.
        let mut short = Vec::new();
        for init in &inits {
            let mut missing = init.count;
            for lender in lasting.iter().filter(|lender| lender.index > init.index) {
                if missing > 0 {
                    self.map(init, lender, backed);
                    missing -= lender.count;
                }
            }
            short.extend((missing > 0).then_some((init, missing)));
        }
        if let Some((neediest, missing)) = short.iter().min_by_key(|(_, missing)| Reverse(*missing)) {
            self.request(neediest, *missing, backed);
            short.iter().for_each(|(init, _)| self.map(init, neediest, backed));
        }
    }

    fn request(&mut self, of: &Want<'_>, count: i64, backed: &Backed) {
        let exactly = ExactDeviceRequest { device_class_name: backed.class.clone(), count, ..Default::default() };
        self.spec.requests.push(DeviceRequest {
            name: of.request.clone(),
            exactly: Some(exactly),
            ..Default::default()
        });
    }

    fn map(&mut self, user: &Want<'_>, owner: &Want<'_>, backed: &Backed) {
        self.mappings.push(RequestMapping {
            container_name: user.container.name.clone(),
            resource_name: backed.resource.clone(),
            request_name: owner.request.clone(),
        });
    }

    pub fn object(&self, pod: &ObjectView<Pod>) -> Tree {
        let request = |request: &DeviceRequest| {
            let exactly =
                request.exactly.as_ref().map(|it| json!({"deviceClassName": it.device_class_name, "count": it.count}));
            json!({"name": request.name, "exactly": exactly})
        };
        let owner =
            json!({"apiVersion": "v1", "kind": "Pod", "name": pod.name(), "uid": pod.uid(), "controller": true});
        json!({
            "metadata": {
                "namespace": pod.namespace(), "name": claim_key(pod).name(), "ownerReferences": [owner],
                "annotations": {ANNOTATION: "true"}, "finalizers": [FINALIZER],
            },
            "spec": {"devices": {"requests": self.spec.requests.iter().map(request).collect::<Vec<_>>()}},
        })
    }

    /// The pod's `status.extendedResourceClaimStatus`.
    pub(crate) fn pod_status(&self, pod: &ObjectView<Pod>) -> Tree {
        let mapping = |it: &RequestMapping| json!({"containerName": it.container_name, "resourceName": it.resource_name, "requestName": it.request_name});
        let mappings: Vec<Tree> = self.mappings.iter().map(mapping).collect();
        json!({"resourceClaimName": claim_key(pod).name(), "requestMappings": mappings})
    }
}

/// What one container asks for of one resource.
struct Want<'a> {
    /// Among the init containers and then the others.
    index: usize,
    container: &'a Container,
    count: i64,
    request: String,
}

impl<'a> Want<'a> {
    fn of(index: usize, container: &'a Container, resource: &str) -> Option<Self> {
        let requests = &container.resources.requests;
        let count = super::capacity::quantity(requests.get(resource)?).value();
        let place = requests.keys().filter(|name| *name < resource).count();
        (count > 0).then(|| Self { index, container, count, request: format!("container-{index}-request-{place}") })
    }
}
