//! Load balancer: gives Services of type LoadBalancer the addresses of [`nodes`], or addresses from [`pools`].
//!
//! It never overwrites what another controller wrote, and takes no new Services while one is active. All Services are
//! one key, so that no two get the same address and port.

mod nodes;
pub mod pools;
mod problems;
mod request;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

use self::nodes::NodeAllocator;
use self::pools::{PoolAllocator, PoolRange};
use self::problems::{NodeReports, Problem};
use crate::runtime::{Controller, Plan, Wake};
use crate::shared::conditions::{Conditions, condition};
use skiff_client::{Change, EventType, Indexer, ObjectView, Snapshot};
use skiff_object::kind::{ENDPOINT_SLICE, INGRESS_CLASS, NODE, SERVICE};
use skiff_object::tree::json;
use skiff_object::view::servicelb::{
    self, ADDRESS_POOL, CLASS, CONDITION, NODE_ADDRESSES, NODES_POOL, OBSTACLES_ANNOTATION, OTHER_CONTROLLER,
    POOL_ANNOTATION, PROBLEM_CONDITION,
};
use skiff_object::view::{Node, Pod, Service};
use skiff_object::{Key, ObjectRef, Tree, TreePath, View};

pub static CONTROLLER: Controller = Controller {
    name: "service-controller",
    component: "servicelb",
    kind: None,
    woken_by: &[
        Wake::By(&SERVICE, on_service),
        Wake::By(&NODE, on_node),
        Wake::By(&ENDPOINT_SLICE, on_slice),
        Wake::By(&INGRESS_CLASS, |_, _| wake_if(true)),
        Wake::BySpecialPod(on_pod),
    ],
    reconcile,
};

/// The Services that this controller has to look at, under the empty value.
pub(crate) static RELEVANT: Indexer = Indexer {
    resource: Service::RESOURCE,
    values: |service| is_relevant(&service.view::<Service>()).then(String::new).into_iter().collect(),
};

#[derive(Clone, Debug, Default)]
pub struct Config {
    pub pools: Vec<PoolRange>,
    pub control_plane_vips: Vec<IpAddr>,
    pub api_port: u16,
    /// Ports at which servers reach an etcd on their own machine.
    pub datastore_ports: Vec<u16>,
}

/// Why a Service has no address.
struct Pending {
    reason: &'static str,
    message: String,
}

fn wake_if(is_relevant: bool) -> Vec<Key> {
    is_relevant.then(|| SERVICE.key("", "")).into_iter().collect()
}

fn on_service(_: &Snapshot, change: &Change) -> Vec<Key> {
    wake_if(change.states().filter_map(ObjectView::<Service>::new).any(|service| is_relevant(&service)))
}

fn on_node(_: &Snapshot, change: &Change) -> Vec<Key> {
    let read = |node: &Option<ObjectRef>| Some(nodes::Candidate::of(&ObjectView::<Node>::new(node.as_ref()?)?));
    let report = |node: &Option<ObjectRef>| node.as_ref()?.meta().annotation(OBSTACLES_ANNOTATION).map(str::to_owned);
    wake_if(read(&change.before) != read(&change.after) || report(&change.before) != report(&change.after))
}

fn on_slice(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let service = |slice: &ObjectRef| {
        snap.find::<Service>(slice.key().namespace(), slice.meta().label(servicelb::SERVICE_LABEL)?)
    };
    wake_if(change.states().filter_map(service).any(|service| service.spec.external_traffic_policy == "Local"))
}

fn on_pod(_: &Snapshot, change: &Change) -> Vec<Key> {
    wake_if(
        change.latest().and_then(ObjectView::<Pod>::new).is_some_and(|pod| nodes::host_ports(&pod).next().is_some()),
    )
}

fn is_relevant(service: &Service) -> bool {
    service.spec.kind == "LoadBalancer" || servicelb::state(service).is_some()
}

fn is_eligible(service: &Service) -> bool {
    service.spec.kind == "LoadBalancer" && service.spec.load_balancer_class.as_ref().is_none_or(|class| class == CLASS)
}

/// Whether another controller has written the addresses of a Service without a class.
fn is_foreign(service: &Service) -> bool {
    let has_ingress = !service.status.load_balancer.ingress.is_empty();
    service.spec.load_balancer_class.is_none()
        && servicelb::state(service).map_or(has_ingress, |state| state == OTHER_CONTROLLER)
}

fn reconcile(snap: &Snapshot, _: &Key, plan: &mut Plan) {
    let mut services: Vec<ObjectView<Service>> =
        snap.index(&RELEVANT).keys("").filter_map(|key| snap.get(key)).collect();
    // A Service keeps its ports; among the others, the oldest is first.
    services.sort_by_cached_key(|service| {
        let has_ports = matches!(servicelb::state(service), Some(NODE_ADDRESSES | nodes::NO_READY_NODE));
        (!has_ports, service.meta().creation_timestamp)
    });
    let Some(config) = plan.settings().load_balancer.clone().filter(|_| !services.is_empty()) else {
        return services.iter().for_each(|service| release(service, plan));
    };
    let mut nodes = NodeAllocator::new(snap, &config);
    let reserved = nodes.addresses().chain(config.control_plane_vips.iter().copied()).collect();
    let mut pools = PoolAllocator::new(&config.pools, &services, reserved);
    let reports = NodeReports::of(snap);
    let foreign =
        services.iter().find(|it| is_eligible(it) && is_foreign(it) && !it.status.load_balancer.ingress.is_empty());
    for service in &services {
        let is_new = servicelb::state(service).is_none();
        if !is_eligible(service) {
            release(service, plan);
        } else if is_foreign(service) {
            hand_over(snap, service, plan);
        } else if let Some(other) = foreign.filter(|_| is_new && service.spec.load_balancer_class.is_none()) {
            let message = format!(
                "Left to the controller that assigned the address of Service {}/{}. For the built-in load balancer, \
                 create the Service with loadBalancerClass {CLASS}",
                other.namespace(),
                other.name()
            );
            plan.event(service, EventType::Normal, OTHER_CONTROLLER, message);
        } else {
            match pools.assign(service) {
                Some(Ok(ips)) => {
                    let problem = reports.problem(snap, service, &ips);
                    publish(snap, service, ADDRESS_POOL, Ok(ips), problem, plan);
                }
                // The status is the only record of the address, and a missing flag is no order to erase that.
                _ if pools.lacks_pool_of(service) => {
                    let kept = servicelb::addresses(service);
                    let problem = Problem::pool_missing(&kept);
                    publish(snap, service, ADDRESS_POOL, Ok(kept), Some(problem), plan);
                }
                Some(pending) => publish(snap, service, ADDRESS_POOL, pending, None, plan),
                None if is_new && nodes.addresses().next().is_none() => (),
                None => {
                    let of_nodes = Vec::from_iter(nodes.addresses());
                    let assigned = spare_the_ingress(snap, service, &of_nodes).and_then(|()| nodes.assign(service));
                    publish(snap, service, NODE_ADDRESSES, assigned, None, plan);
                }
            }
        }
    }
}

/// A Service that wants an address of its own was never meant to take a port from all sites. One that has the
/// addresses of the nodes keeps them, since it may be the ingress that its cluster uses.
fn spare_the_ingress(snap: &Snapshot, service: &ObjectView<Service>, of_nodes: &[IpAddr]) -> Result<(), Pending> {
    let Some(class) = snap.object(&INGRESS_CLASS.key("", "skiff")) else { return Ok(()) };
    let has_ports = matches!(servicelb::state(service), Some(NODE_ADDRESSES | nodes::NO_READY_NODE));
    let wants_nodes = request::pool(service, false).is_some_and(|pool| pool == NODES_POOL);
    let Some(wanted) = request::unmet(service, of_nodes).filter(|_| !has_ports && !wants_nodes) else { return Ok(()) };

    let setting = |name| class.meta().annotation(name).and_then(|port| port.trim().parse().ok());
    let of_ingress =
        [setting("ingress.skiff.io/http-port").unwrap_or(80), setting("ingress.skiff.io/https-port").unwrap_or(443)];
    let Some(port) = service.spec.ports.iter().find(|port| port.protocol == "TCP" && of_ingress.contains(&port.port))
    else {
        return Ok(());
    };
    let message = format!(
        "The requested {wanted} needs --servicelb-pool, and port {} of the nodes belongs to the ingress. To take that \
         port from all its sites, annotate the Service with {POOL_ANNOTATION}={NODES_POOL}",
        port.port
    );
    Err(Pending { reason: "PortInUse", message })
}

fn publish(
    snap: &Snapshot,
    service: &ObjectView<Service>,
    source: &str,
    assigned: Result<Vec<IpAddr>, Pending>,
    problem: Option<Problem>,
    plan: &mut Plan,
) {
    let mark = match &assigned {
        Ok(ips) => condition(CONDITION, "True", source, servicelb::message(ips), snap.now()),
        Err(pending) => condition(CONDITION, "False", pending.reason, &pending.message, snap.now()),
    };
    let mut conditions = Conditions::of(&service.status.conditions);
    let has_message = conditions.get(CONDITION).is_some_and(|old| old.message == mark.message);
    let has_mark = has_message && servicelb::state(service) == Some(&mark.reason);
    let has_problem = Problem::in_conditions(&conditions) == problem;
    if has_mark && has_problem {
        return;
    }

    conditions.set_in_place(mark);
    match &problem {
        Some(it) => conditions.set_in_place(condition(PROBLEM_CONDITION, "True", &it.reason, &it.message, snap.now())),
        None => conditions.remove(PROBLEM_CONDITION),
    }
    write(service, Some(assigned.as_deref().unwrap_or_default()), &conditions, plan);

    if let Some(problem) = problem {
        return plan.event(service, EventType::Warning, &problem.reason, problem.message);
    }
    let of_nodes = assigned.as_deref().ok().filter(|_| source == NODE_ADDRESSES);
    if let Some(message) = of_nodes.and_then(|ips| request::ignored(service, ips)) {
        plan.event(service, EventType::Warning, "RequestIgnored", message);
    }
    match assigned {
        Ok(_) => plan.event(service, EventType::Normal, "EnsuredLoadBalancer", "Ensured load balancer"),
        Err(pending) => plan.event(service, EventType::Warning, pending.reason, pending.message),
    }
}

/// Records that another controller took a Service over, so that it stays there even while it has no address.
fn hand_over(snap: &Snapshot, service: &ObjectView<Service>, plan: &mut Plan) {
    let mut conditions = Conditions::of(&service.status.conditions);
    if conditions.get(CONDITION).is_some_and(|mark| mark.reason != OTHER_CONTROLLER) {
        let message = "Another controller changed the addresses. Remove them and this condition to use servicelb again";
        conditions.set_in_place(condition(CONDITION, "False", OTHER_CONTROLLER, message, snap.now()));
        conditions.remove(PROBLEM_CONDITION);
        write(service, None, &conditions, plan);
    }
}

/// Removes what this controller wrote.
fn release(service: &ObjectView<Service>, plan: &mut Plan) {
    let Some(state) = servicelb::state(service) else { return };
    let mut conditions = Conditions::of(&service.status.conditions);
    conditions.remove(CONDITION);
    conditions.remove(PROBLEM_CONDITION);
    write(service, (state != OTHER_CONTROLLER).then_some(&[]), &conditions, plan);
}

/// Without `ips`, the addresses stay.
fn write(service: &ObjectView<Service>, ips: Option<&[IpAddr]>, conditions: &Conditions, plan: &mut Plan) {
    plan.update_status(service, |object| {
        object.set("status.conditions", conditions.to_tree());
        if let Some(ips) = ips {
            let ingress: Vec<Tree> = ips.iter().map(|ip| json!({"ip": ip.to_string(), "ipMode": "VIP"})).collect();
            object.set("status.loadBalancer", if ips.is_empty() { json!({}) } else { json!({"ingress": ingress}) });
        }
    });
}

/// The name of the address family, as in `spec.ipFamilies`.
fn family(ip: IpAddr) -> &'static str {
    if ip.is_ipv4() { "IPv4" } else { "IPv6" }
}
