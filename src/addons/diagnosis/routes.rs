//! Why requests do not arrive: Ingresses, Services and webhooks.

use std::collections::BTreeSet;

use crate::pods::{self, State};
use crate::ports::{self, Front, WRONG_TARGET_PORT};
use crate::problem::Problem;
use crate::reader::{FAILURE_GRACE_SECS, Lookup, Reader, SILENT_GRACE_SECS, SLOW_GRACE_SECS, condition, kubectl};
use crate::selectors::{labels_at, ready_pod};
use crate::{aliases, traffic, workloads};
use skiff_object::kind::{
    CRON_JOB, DAEMON_SET, DEPLOYMENT, ENDPOINT_SLICE, INGRESS_CLASS, SECRET, SERVICE, STATEFUL_SET,
};
use skiff_object::view::{LabelSelector, ingress, servicelb};
use skiff_object::{ObjectRef, Tree, TreePath};

/// Of the workloads that one Service selects, so many are examined.
const WORKLOADS_MAX: usize = 4;
const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";
const SCALED_TO_ZERO: &str = "ScaledToZero";
const SPARE_ROLES: [&str; 5] = ["follower", "replica", "secondary", "slave", "standby"];
/// Reasons in the verdicts of the ingress.
const NO_BACKEND: &str = "BackendNotFound";
const NO_CERTIFICATE: &str = "InvalidCertificateRef";

/// The port of a Service to which an Ingress or a route sends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Backend<'a> {
    pub namespace: &'a str,
    pub name: &'a str,
    pub port_number: Option<i64>,
    /// Counts only without a number.
    pub port_name: &'a str,
}

pub fn of_ingress(reader: &Reader<'_>, ingress: &ObjectRef) -> Option<Problem> {
    let age_secs = reader.age_secs(ingress);
    if age_secs < FAILURE_GRACE_SECS {
        return None;
    }
    let tree = reader.tree(ingress);

    // A controller may serve a class that has no object.
    let class = tree.text("spec.ingressClassName");
    let is_served = !tree.items("status.loadBalancer.ingress").is_empty();
    if !class.is_empty() && !is_served && matches!(reader.find(&INGRESS_CLASS, "", class), Lookup::Missing) {
        let message = format!("the IngressClass {class} does not exist");
        let remedy = "Set `ingressClassName` to one of `skiff kubectl get ingressclass`.";
        return Some(Problem::new("IngressClassMissing", ingress, &message, remedy));
    }

    let verdict = reader.objects.verdicts.get(ingress.key());
    let faults = verdict.map_or(&[][..], |verdict| &verdict.faults);
    let of_fault = |(reason, message): &(&str, String)| {
        let remedy = "Correct what the message names. docs/tasks/ingress.md lists what the built-in ingress supports.";
        Problem::new(reason, ingress, message, remedy)
    };
    // A backend and a Secret are followed to their causes below.
    if let Some(fault) = faults.iter().find(|(reason, _)| ![NO_BACKEND, NO_CERTIFICATE].contains(reason)) {
        return Some(of_fault(fault));
    }

    let needs_backends = verdict.is_none_or(|verdict| !verdict.answers_itself);
    if needs_backends && let Some(problem) = of_backends(reader, ingress, backends_of(ingress, &tree)) {
        return Some(problem);
    }

    // Other controllers ignore the annotations of ingress-nginx.
    let of_rewrite = if verdict.is_some() || class == "nginx" { traffic::of_rewrite(ingress, &tree) } else { None };
    if let Some(problem) = of_rewrite.or_else(|| traffic::of_answers(reader, ingress)) {
        return Some(problem);
    }

    let secrets = tree.items("spec.tls").iter().map(|tls| tls.text("secretName")).filter(|name| !name.is_empty());
    for name in secrets {
        match reader.find(&SECRET, ingress.key().namespace(), name) {
            Lookup::Found(_) => (),
            // Issuing a certificate takes a while.
            _ if age_secs < SILENT_GRACE_SECS => return None,
            Lookup::Unknown => (),
            Lookup::Missing => {
                let message = format!("the Secret {name} with its certificate does not exist");
                let describe = kubectl(ingress, &format!("describe ingress {}", ingress.key().name()));
                let remedy = format!(
                    "Create it in the namespace of the Ingress, or correct `secretName`. \
                     If it should be issued automatically, see {describe}."
                );
                return Some(Problem::new("CertificateMissing", ingress, &message, &remedy));
            }
        }
    }
    faults.first().map(of_fault)
}

fn backends_of<'a>(ingress: &'a ObjectRef, tree: &'a Tree) -> BTreeSet<Backend<'a>> {
    let paths = tree.items("spec.rules").iter().flat_map(|rule| rule.items("http.paths"));
    let services = paths.filter_map(|path| path.at("backend.service")).chain(tree.at("spec.defaultBackend.service"));
    let backends = services.map(|service| Backend {
        namespace: ingress.key().namespace(),
        name: service.text("name"),
        port_number: service.int("port.number").filter(|number| *number != 0),
        port_name: service.text("port.name"),
    });
    backends.collect()
}

pub fn of_backends(reader: &Reader<'_>, route: &ObjectRef, backends: BTreeSet<Backend<'_>>) -> Option<Problem> {
    backends.into_iter().find_map(|backend| of_backend(reader, route, backend))
}

fn of_backend(reader: &Reader<'_>, route: &ObjectRef, backend: Backend<'_>) -> Option<Problem> {
    let name = backend.name;
    let service = match reader.find(&SERVICE, backend.namespace, name) {
        Lookup::Found(service) => service,
        Lookup::Unknown => return None,
        Lookup::Missing => {
            let message = format!("the Service {name} does not exist");
            let remedy = format!("Create the Service in the namespace {}, or correct its name.", backend.namespace);
            return Some(Problem::new("ServiceMissing", route, &message, &remedy));
        }
    };

    let tree = reader.tree(service);
    let number = backend.port_number;
    let fits = |port: &Tree| match number {
        Some(_) => port.int("port") == number,
        None => port.text("name") == backend.port_name,
    };
    let all = tree.items("spec.ports");
    let used = all.iter().find(|port| fits(port)).map(std::slice::from_ref);
    if tree.text("spec.type") != "ExternalName" && used.is_none() {
        let wanted = number.map_or_else(|| backend.port_name.to_owned(), |number| number.to_string());
        let offered = ports::listed(all.iter().filter_map(|port| port.int("port")));
        let message = format!("the Service {name} has no port {wanted}, only {offered}");
        let remedy = "Set the backend's port to the Service's `port`, not to its `targetPort`.";
        return Some(Problem::new("ServicePortMissing", route, &message, remedy));
    }
    let front = Front { service, tree: &tree, ports: used.unwrap_or_default(), is_used: true };
    Some(of_endpoints(reader, &front)?.behind(route, &format!("its backend {name} has a problem")))
}

pub fn of_service(reader: &Reader<'_>, service: &ObjectRef) -> Option<Problem> {
    if service.meta().label(ingress::ADDRESS_LABEL) == Some(ingress::OPTIONAL) {
        return None;
    }
    let tree = reader.tree(service);
    if let Some(problem) = of_pool_address(service, &tree) {
        return Some(problem);
    }

    // The ingress has endpoints only for the ports that its routes need.
    let of_endpoints = of_endpoints(reader, &whole(service, &tree)).filter(|_| !ingress::is_front_service(service));
    // That is somebody's decision, and a problem only for what sends to the Service.
    of_endpoints.filter(|problem| problem.reason != SCALED_TO_ZERO).or_else(|| {
        let waits = tree.text("spec.type") == "LoadBalancer" && tree.items("status.loadBalancer.ingress").is_empty();
        if !waits || reader.age_secs(service) < SLOW_GRACE_SECS {
            return None;
        }
        let events = reader.events(service);
        let verdict = condition(&tree, servicelb::CONDITION);
        let cause = verdict.map(|it| it.text("message")).or(events.first().map(|it| it.message.as_str()));
        let message = format!("it has no external address. {}", cause.unwrap_or_default());
        let remedy = match verdict.map(|it| it.text("reason")) {
            Some("AllocationFailed") => "Correct the Service's request, or `--servicelb-pool` with `skiff config set`.",
            _ => "Choose ports that no other LoadBalancer or the ingress uses, or check the load balancer.",
        };
        Some(Problem::new("NoExternalAddress", service, &message, remedy))
    })
}

/// Reports the problem of a pool address at once, because the nodes have already waited before they published it.
fn of_pool_address(service: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let found = condition(tree, servicelb::PROBLEM_CONDITION)?;
    let remedy = match found.text("reason") {
        servicelb::ADDRESS_IN_USE => {
            "Give that machine another address, or take the address out of `--servicelb-pool`."
        }
        servicelb::POOL_MISSING => {
            "Add the address to `--servicelb-pool` with `skiff config set`, or give the Service another pool."
        }
        _ => "Give `--servicelb-pool` unused addresses of the nodes' network, or let a node of that network serve it.",
    };
    Some(Problem::new(found.text("reason"), service, found.text("message"), remedy))
}

fn whole<'a>(service: &'a ObjectRef, tree: &'a Tree) -> Front<'a> {
    // The clients of a headless Service choose the port themselves.
    let ports = if tree.text("spec.clusterIP") == "None" { &[] } else { tree.items("spec.ports") };
    Front { service, tree, ports, is_used: false }
}

fn of_endpoints(reader: &Reader<'_>, front: &Front<'_>) -> Option<Problem> {
    let Front { service, tree, .. } = *front;
    if reader.age_secs(service) < FAILURE_GRACE_SECS {
        return None;
    }
    if tree.text("spec.type") == "ExternalName" {
        return aliases::problem(reader, service, tree.text("spec.externalName"));
    }
    let selector = LabelSelector::of(labels_at(tree, "spec.selector"));
    if selector.is_empty() {
        // Without ports it only holds a place, as Patroni's does for its Endpoints.
        return tree.has("spec.ports").then(|| of_written_endpoints(reader, service, tree))?;
    }

    let selected = reader.selected(service.key().namespace(), &selector)?;
    if selected.iter().all(|pod| reader.may_scan(pod) && pods::state(pod) == State::Failed) {
        let is_vacant = !front.is_used && is_for_vacant_role(reader, service, &selector);
        return if is_vacant { None } else { of_empty_selection(reader, service, &selector) };
    }

    let mut unready = Vec::new();
    let mut ready: Vec<&ObjectRef> = Vec::new();
    for pod in selected.into_iter().filter(|pod| !pod.meta().is_deleting()) {
        if ready.len() == WORKLOADS_MAX || reader.is_spent() {
            break;
        }
        if ready.iter().any(|other| workloads::are_siblings(reader, pod, other)) {
            continue;
        }
        if !reader.may_scan(pod) {
            return None;
        }
        match pods::state(pod) {
            State::Ready | State::Restarted => ready.push(pod),
            State::Unready => unready.push(pod),
            State::Succeeded | State::Failed => (),
        }
    }
    if ready.is_empty() {
        return Some(pods::first_problem(reader, unready)?.behind(service, "none of its pods is ready"));
    }
    ports::problem(reader, front, &ready)
}

/// For a Service without a selector. Those of `kube-system` may stand for components that run outside of pods.
fn of_written_endpoints(reader: &Reader<'_>, service: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let key = service.key();
    let is_managed = service.meta().controller().is_some() || key.namespace() == "kube-system";
    if is_managed || key.name() == "kubernetes" || reader.age_secs(service) < SLOW_GRACE_SECS {
        return None;
    }

    let slices = reader.list(&ENDPOINT_SLICE, key.namespace())?;
    let own = slices.iter().filter(|slice| slice.meta().label(SERVICE_NAME_LABEL) == Some(key.name()));
    let own: Vec<Tree> = own.map(|slice| reader.tree(slice)).collect();
    if own.is_empty() {
        let name = key.name();
        let remedy = format!("Add a selector, or an EndpointSlice with the label `{SERVICE_NAME_LABEL}: {name}`.");
        return Some(Problem::new("NoEndpoints", service, "it has neither a selector nor endpoints", &remedy));
    }

    // A port of the Service and one of its endpoints belong together by their names.
    let offered: BTreeSet<&str> = own.iter().flat_map(|slice| slice.items("ports")).map(|it| it.text("name")).collect();
    let wanted = tree.items("spec.ports");
    let is_served = offered.is_empty() || wanted.iter().any(|port| offered.contains(port.text("name")));
    if is_served || tree.text("spec.clusterIP") == "None" {
        return None;
    }
    let offered = ports::listed(offered.iter().map(|name| format!("{name:?}")));
    let message = format!("its port is named {:?}, but those of its endpoints {offered}", wanted.first()?.text("name"));
    Some(Problem::new(
        "NoEndpoints",
        service,
        &message,
        "Give the ports of the Service and of its endpoints the same names.",
    ))
}

/// A database with one instance keeps the Service for its replicas.
fn is_for_vacant_role(reader: &Reader<'_>, service: &ObjectRef, selector: &LabelSelector) -> bool {
    let is_role = |key: &str, value: &str| key.to_ascii_lowercase().ends_with("role") && SPARE_ROLES.contains(&value);
    let others = selector.match_labels.iter().filter(|(key, value)| !is_role(key, value));
    let others = LabelSelector::of(others.collect());
    others.match_labels.len() < selector.match_labels.len()
        && ready_pod(reader, service.key().namespace(), &others).is_some()
}

fn of_empty_selection(reader: &Reader<'_>, service: &ObjectRef, selector: &LabelSelector) -> Option<Problem> {
    // The selector is right if a workload would fit. That may be scaled to zero, or between two pods.
    for kind in [&DEPLOYMENT, &STATEFUL_SET, &DAEMON_SET] {
        for workload in reader.list(kind, service.key().namespace())? {
            let tree = reader.tree(workload);
            if !selector.matches(&labels_at(&tree, "spec.template.metadata.labels")) {
                continue;
            }
            if tree.int("spec.replicas") != Some(0) {
                return Some(workloads::problem(reader, workload)?.behind(service, "it has no pods"));
            }
            let scale = format!("scale {}/{} --replicas 1", kind.plural, workload.key().name());
            let remedy = format!("Run {}.", kubectl(workload, &scale));
            let cause = Problem::new(SCALED_TO_ZERO, workload, "it is scaled to zero", &remedy);
            return Some(cause.behind(service, "it has no pods"));
        }
    }

    // A CronJob has pods only while it runs.
    let labels_of = |job| labels_at(&reader.tree(job), "spec.jobTemplate.spec.template.metadata.labels");
    if reader
        .list(&CRON_JOB, service.key().namespace())
        .into_iter()
        .flatten()
        .any(|job| selector.matches(&labels_of(job)))
    {
        return None;
    }

    let message = format!("no pod has the labels {}", selector.to_query());
    let remedy = format!("Compare its selector with {}.", kubectl(service, "get pods --show-labels"));
    // Operators keep Services for roles that no pod has at present.
    service.meta().controller().is_none().then(|| Problem::new("SelectorMatchesNothing", service, &message, &remedy))
}

/// A webhook that fails closed and has no server refuses every request that it matches.
pub fn of_webhooks(reader: &Reader<'_>, configuration: &ObjectRef) -> Option<Problem> {
    if reader.age_secs(configuration) < SLOW_GRACE_SECS {
        return None;
    }

    let tree = reader.tree(configuration);
    for webhook in tree.items("webhooks") {
        let Some(target) = webhook.at("clientConfig.service") else { continue };
        if webhook.text("failurePolicy") == "Ignore" {
            continue;
        }

        let symptom =
            format!("the webhook {} has no server, so the requests that it matches fail", webhook.text("name"));
        let found = match reader.find(&SERVICE, target.text("namespace"), target.text("name")) {
            Lookup::Unknown => None,
            Lookup::Found(service) => {
                // An undeclared port is only a suspicion, and a policy does not block a server on the pod's own node.
                let cause = of_endpoints(reader, &Front { is_used: true, ..whole(service, &reader.tree(service)) });
                let is_certain =
                    |it: &Problem| ![WRONG_TARGET_PORT, "PolicyBlocksTraffic"].contains(&it.reason.as_str());
                cause.filter(is_certain).map(|it| it.behind(configuration, &symptom))
            }
            Lookup::Missing => {
                let message = format!("{symptom}: the Service {} does not exist", target.text("name"));
                let key = configuration.key();
                let resource = key.resource().split('.').next().unwrap_or_default();
                let delete = kubectl(configuration, &format!("delete {resource} {}", key.name()));
                let remedy = format!("Install its server again. If that is gone for good: {delete}.");
                Some(Problem::new("WebhookUnavailable", configuration, &message, &remedy))
            }
        };
        if found.is_some() {
            return found;
        }
    }
    None
}
