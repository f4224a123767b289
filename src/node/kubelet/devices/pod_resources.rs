//! The PodResources API at `pod-resources/kubelet.sock`, from which exporters and CNI plugins learn who has which device.

use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use prost::Message;
use tonic::Status;

use super::proto::{
    AllocatableResources, CdiDevice, ClaimResource, ContainerResources, DynamicResource, PodList, PodName,
    PodResources, ResourceDevices,
};
use super::records::{self, Assignment};
use super::{Resources, cpus};
use crate::context::{Context, ContextRef};
use crate::dra::{self, usage::ClaimedDevice};
use crate::plugins::server;
use crate::pods::manager::Pods;
use skiff_base::service::Scope;
use skiff_pod::spec::{Container, NodePod, Role};

struct Lister {
    ctx: ContextRef,
    pods: Arc<Pods>,
}

pub async fn serve(ctx: ContextRef, pods: Arc<Pods>) -> Result<(), String> {
    server::serve(&ctx.paths.kubelet.join("pod-resources"), &Lister { ctx, pods }).await
}

impl server::Service for Lister {
    fn answer<'a>(&'a self, method: &'a str, request: &'a [u8]) -> BoxFuture<'a, Result<Vec<u8>, Status>> {
        let Self { ctx, pods } = self;
        Box::pin(async move {
            match method.strip_prefix("/v1.PodResourcesLister/") {
                Some("List") => Ok(list(ctx, pods, None).await.encode_to_vec()),
                Some("Get") => {
                    let wanted: PodName = server::decode(request)?;
                    let found = list(ctx, pods, Some(&wanted)).await;
                    let missing = || {
                        Status::not_found(format!("pod {} in namespace {} not found", wanted.name, wanted.namespace))
                    };
                    (found.pods.len() == 1).then(|| found.encode_to_vec()).ok_or_else(missing)
                }
                Some("GetAllocatableResources") => Ok(allocatable(ctx).encode_to_vec()),
                _ => Err(Status::unimplemented(method)),
            }
        })
    }
}

async fn list(ctx: &Context, pods: &Pods, wanted: Option<&PodName>) -> PodList {
    let mut pods = pods.active();
    pods.retain(|pod| wanted.is_none_or(|wanted| pod.name() == wanted.name && pod.namespace() == wanted.namespace));
    let (paths, resources) = (ctx.paths.clone(), ctx.devices.borrow().clone());

    let describe = move || pods.iter().map(|pod| of_pod(pod, &paths.pod(pod.uid()), &resources)).collect();
    PodList { pods: Scope::blocking(describe).await }
}

/// Blocks.
fn of_pod(pod: &NodePod, dir: &Path, resources: &Resources) -> PodResources {
    let assignments = records::read(dir);
    let claims = dra::records::read_own(dir);

    let of_container = |(_, container): (Role, &Container)| {
        let mut described = ContainerResources { name: container.name.clone(), ..Default::default() };
        for Assignment { resource, ids, .. } in assignments.iter().filter(|it| it.container == container.name) {
            match resource.as_str() {
                cpus::RESOURCE => described.cpu_ids.extend(ids.iter().filter_map(|id| id.parse::<i64>().ok())),
                name => described.devices.extend(ids.iter().map(|id| device(resources, name, id))),
            }
        }
        let claimed = dra::usage::of_container(pod, &container.name, &claims);
        let of_claim = |devices: &[ClaimedDevice]| DynamicResource {
            claim_name: devices[0].claim.clone(),
            claim_namespace: pod.namespace().into(),
            devices: devices.iter().cloned().map(claim_resource).collect(),
        };
        described.dynamic_resources = claimed.chunk_by(|a, b| a.claim == b.claim).map(of_claim).collect();
        described
    };
    let lasting = pod.all_containers().filter(|(role, container)| *role == Role::Main || container.is_sidecar());
    PodResources {
        name: pod.name().into(),
        namespace: pod.namespace().into(),
        containers: lasting.map(of_container).collect(),
    }
}

fn claim_resource(ClaimedDevice { driver, device, .. }: ClaimedDevice) -> ClaimResource {
    let cdi_devices = device.cdi_ids.into_iter().map(|name| CdiDevice { name }).collect();
    ClaimResource { cdi_devices, driver, pool: device.pool, device: device.name, share_id: device.share_id }
}

fn allocatable(ctx: &Context) -> AllocatableResources {
    let resources = ctx.devices.borrow();
    let healthy = resources.iter().flat_map(|(name, resource)| resource.healthy().map(move |(id, _)| (name, id)));
    AllocatableResources {
        devices: healthy.map(|(name, id)| device(&resources, name, id)).collect(),
        cpu_ids: ctx.cpus.iter().flat_map(cpus::Cpus::assignable).map(i64::from).collect(),
    }
}

/// An entry for each device, as upstream has it.
fn device(resources: &Resources, name: &str, id: &str) -> ResourceDevices {
    let topology = resources.get(name).and_then(|resource| resource.devices.get(id)?.topology.clone());
    ResourceDevices { resource_name: name.into(), device_ids: vec![id.into()], topology }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devices::{Device, Resource, Source};
    use crate::testing::{TestNode, object, pod_of};
    use skiff_object::kind::POD;
    use skiff_object::tree::json;

    #[tokio::test]
    async fn only_healthy_devices_are_allocatable() {
        let node = TestNode::with(Vec::new()).await;
        let devices = [("good", true), ("bad", false)]
            .map(|(id, is_healthy)| (id.to_owned(), Device { is_healthy, ..Device::default() }));
        let resource = Resource { source: Source::Disconnected, devices: devices.into() };
        node.ctx.devices.send_replace([("a.io/gpu".to_owned(), resource)].into());

        let good =
            ResourceDevices { resource_name: "a.io/gpu".into(), device_ids: vec!["good".into()], topology: None };
        assert_eq!(allocatable(&node.ctx), AllocatableResources { devices: vec![good], cpu_ids: Vec::new() });
    }

    #[test]
    fn a_container_is_listed_with_the_devices_of_its_claims() {
        let spec = json!({
            "resourceClaims": [{"name": "gpu", "resourceClaimName": "training"}],
            "containers": [{"name": "app", "resources": {"claims": [{"name": "gpu"}]}}, {"name": "proxy"}],
        });
        let device = dra::proto::Device {
            requests: Vec::new(),
            pool: "rack".into(),
            name: "gpu-0".into(),
            cdi_ids: vec!["a.io/gpu=0".into()],
            share_id: Some("half".into()),
        };
        let record = dra::records::Record {
            claim: dra::proto::ClaimId { namespace: "default".into(), uid: "c".into(), name: "training".into() },
            devices: [("a.io".to_owned(), vec![device])].into(),
            exclusive: Default::default(),
            prepared_in: None,
        };
        let dir = tempfile::tempdir().unwrap();
        dra::records::write(dir.path(), &[record]).unwrap();

        let listed = of_pod(&pod_of(&object(&POD, "web", json!({"spec": spec}))), dir.path(), &Resources::new());
        let devices = vec![ClaimResource {
            cdi_devices: vec![CdiDevice { name: "a.io/gpu=0".into() }],
            driver: "a.io".into(),
            pool: "rack".into(),
            device: "gpu-0".into(),
            share_id: Some("half".into()),
        }];
        let claim = DynamicResource { claim_name: "training".into(), claim_namespace: "default".into(), devices };
        assert_eq!(listed.containers[0].dynamic_resources, [claim]);
        assert!(listed.containers[1].dynamic_resources.is_empty());
    }
}
