//! From objects and Events to problems, each with its cause and a remedy. Pure.
//!
//! A symptom is followed from an Ingress or a route to its Service, the pods, their claims and their node. The caller
//! passes only what the reader may list, so no result can tell more. Nothing is concluded from a kind that is left out.
//!
//! The state of an object decides whether it has a problem. Events only explain it, because they outlive their cause.

mod addons;
mod addresses;
mod aliases;
mod bindings;
mod budgets;
mod claims;
mod cluster;
mod complaints;
mod conditions;
mod containers;
mod egress;
mod gateways;
mod mounts;
mod observed;
mod output;
mod pods;
mod policies;
mod ports;
mod problem;
mod reader;
mod releases;
mod remedies;
mod replicas;
mod routes;
mod selectors;
mod standbys;
mod templates;
#[cfg(test)]
mod tests;
mod traefik;
mod traffic;
mod variables;
mod workloads;

use std::collections::BTreeSet;

use addons::{ADDON, HELM_CHART, HELM_CHART_CONFIG};
use claims::VOLUME_SNAPSHOT;
use conditions::PLAN;
pub use observed::{Lines, Log, RECENT_LOG_SECS, Sockets};
use problem::Link;
pub use problem::{Diagnosis, Problem};
pub use reader::{Objects, Verdict};
use reader::{Reader, mentions};
use skiff_object::kind::{
    API_SERVICE, CLUSTER_ROLE, CLUSTER_ROLE_BINDING, CONFIG_MAP, CRON_JOB, CSI_DRIVER, CUSTOM_RESOURCE_DEFINITION,
    DAEMON_SET, DEPLOYMENT, ENDPOINT_SLICE, EVENT, HORIZONTAL_POD_AUTOSCALER, INGRESS, INGRESS_CLASS, JOB,
    MUTATING_WEBHOOK_CONFIGURATION, NAMESPACE, NETWORK_POLICY, NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD,
    POD_DISRUPTION_BUDGET, REPLICA_SET, ROLE, ROLE_BINDING, SECRET, SERVICE, SERVICE_ACCOUNT, STATEFUL_SET,
    STORAGE_CLASS, VALIDATING_WEBHOOK_CONFIGURATION,
};
use skiff_object::view::gateway::{GATEWAY, GRPC_ROUTE, HTTP_ROUTE, TCP_ROUTE, TLS_ROUTE};
use skiff_object::{Kind, ObjectRef, Timestamp};

const PROBLEMS_MAX: usize = 100;

/// The kinds that can be explained, with kubectl's short names. Causes come before their symptoms.
static SUBJECTS: [(&Kind, &str); 36] = [
    (&NODE, "no"),
    (&POD, "po"),
    (&DEPLOYMENT, "deploy"),
    (&STATEFUL_SET, "sts"),
    (&DAEMON_SET, "ds"),
    (&REPLICA_SET, "rs"),
    (&JOB, "job"),
    (&CRON_JOB, "cj"),
    (&HORIZONTAL_POD_AUTOSCALER, "hpa"),
    (&PERSISTENT_VOLUME_CLAIM, "pvc"),
    (&PERSISTENT_VOLUME, "pv"),
    (&VOLUME_SNAPSHOT, "vs"),
    (&NAMESPACE, "ns"),
    (&SERVICE, "svc"),
    (&INGRESS, "ing"),
    (&GATEWAY, "gtw"),
    (&HTTP_ROUTE, "httproute"),
    (&GRPC_ROUTE, "grpcroute"),
    (&TLS_ROUTE, "tlsroute"),
    (&TCP_ROUTE, "tcproute"),
    (&traefik::ROUTES[0], "ingressroute"),
    (&traefik::ROUTES[1], "ingressroutetcp"),
    (&traefik::ROUTES[2], "ingressroute"),
    (&traefik::ROUTES[3], "ingressroutetcp"),
    (&NETWORK_POLICY, "netpol"),
    (&POD_DISRUPTION_BUDGET, "pdb"),
    (&ROLE_BINDING, "rolebinding"),
    (&CLUSTER_ROLE_BINDING, "clusterrolebinding"),
    (&ADDON, "addon"),
    (&HELM_CHART, "helmchart"),
    (&HELM_CHART_CONFIG, "helmchartconfig"),
    (&PLAN, "plan"),
    (&CUSTOM_RESOURCE_DEFINITION, "crd"),
    (&API_SERVICE, "apiservice"),
    (&MUTATING_WEBHOOK_CONFIGURATION, "mutatingwebhookconfiguration"),
    (&VALIDATING_WEBHOOK_CONFIGURATION, "validatingwebhookconfiguration"),
];

/// Whether a problem is listed although an earlier one names one of its objects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Repetition {
    Wanted,
    Unwanted,
}

/// The kinds that a diagnosis reads. No result quotes a value of a Secret.
pub fn kinds() -> impl Iterator<Item = &'static Kind> {
    let named = [&CLUSTER_ROLE, &ENDPOINT_SLICE, &INGRESS_CLASS, &ROLE, &SECRET, &SERVICE_ACCOUNT, &STORAGE_CLASS];
    subjects().chain([&CONFIG_MAP, &CSI_DRIVER, &EVENT]).chain(named)
}

/// The kinds that the diagnosis of a namespace looks for in the others, when something is not where it should be.
pub fn kinds_of_others() -> [&'static Kind; 3] {
    [&POD, &SERVICE, &SERVICE_ACCOUNT]
}

/// The kinds that can be explained.
pub fn subjects() -> impl Iterator<Item = &'static Kind> {
    SUBJECTS.iter().map(|(kind, _)| *kind)
}

/// The subject that kubectl knows by this word, such as `deploy`, `Deployment` or `deployments.apps`.
pub fn subject_named(word: &str) -> Option<&'static Kind> {
    let word = word.to_ascii_lowercase();
    let (word, group) = word.split_once('.').unwrap_or((word.as_str(), ""));
    let found = SUBJECTS
        .iter()
        .find(|(kind, short)| word == *short || kind.plural == word || word.eq_ignore_ascii_case(&kind.kind));
    found.map(|(kind, _)| *kind).filter(|kind| group.is_empty() || kind.group == group)
}

/// All problems, one for each workload. A symptom whose cause is already listed is left out.
pub fn diagnose(objects: &Objects, now: Timestamp) -> Diagnosis {
    let reader = Reader::new(objects, now);
    let mut named: BTreeSet<String> = BTreeSet::new();
    let mut report = |repetition: Repetition, problem: Problem| {
        if repetition == Repetition::Wanted || problem.chain.iter().all(|link| !named.contains(&link.identity())) {
            named.extend(problem.chain.iter().map(Link::identity));
            reader.report(problem);
        }
    };

    for kind in subjects() {
        if kind == &POD {
            // Workloads that share a cause are each down.
            let of_unready = cluster::of_networks(&reader).chain(workloads::of_pods(&reader));
            of_unready.for_each(|problem| report(Repetition::Wanted, problem));
            templates::of_single_pods(&reader).for_each(|problem| report(Repetition::Unwanted, problem));
        } else {
            // A webhook breaks more than its own pods tell.
            let repetition = if kind.namespaced { Repetition::Unwanted } else { Repetition::Wanted };
            let examined = reader.all(kind).iter().take_while(|_| !reader.is_spent());
            let examined = examined.filter(|object| concerns_namespace(&reader, kind, object));
            examined.filter_map(|object| own_problem(&reader, object)).for_each(|problem| report(repetition, problem));
        }
    }
    releases::problems(&reader).for_each(|problem| report(Repetition::Unwanted, problem));
    let custom = objects.custom.iter().take_while(|_| !reader.is_spent());
    custom.filter_map(|object| conditions::of_custom(&reader, object)).for_each(|problem| reader.report(problem));
    reader.conclude()
}

/// The problem of one object, followed to its cause.
pub fn explain(objects: &Objects, object: &ObjectRef, now: Timestamp) -> Diagnosis {
    let mut reader = Reader::new(objects, now);
    reader.is_asked = true;
    let resource = object.key().resource();

    let found = if POD.is(resource) {
        let is_ready = pods::is_ready(object);
        pods::problem(&reader, object).or_else(|| is_ready.then(|| templates::of_single_pod(&reader, object))?)
    } else if NODE.is(resource) {
        let is_own = |problem: &Problem| problem.chain[0].name == object.key().name();
        own_problem(&reader, object).or_else(|| cluster::of_networks(&reader).find(is_own))
    } else if workloads::is_workload(resource) {
        cluster::of_deletion(&reader, object).or_else(|| workloads::explain(&reader, object))
    } else {
        own_problem(&reader, object)
    };
    let hint = if found.is_none() { hint(&reader, object) } else { None };
    if let Some(problem) = found {
        reader.report(problem);
    }
    Diagnosis { hints: hint.into_iter().collect(), ..reader.conclude() }
}

/// One ready pod speaks for its workload.
fn hint(reader: &Reader<'_>, object: &ObjectRef) -> Option<Problem> {
    let pods = match object.key().resource() {
        resource if POD.is(resource) => vec![object],
        resource if workloads::is_workload(resource) => workloads::owned_pods(reader, object),
        _ => return None,
    };
    let pod = pods.into_iter().find(|pod| reader.may_scan(pod) && pods::is_ready(pod))?;
    containers::of_complaints(reader, pod, &reader.tree(pod))
}

/// One pod of each node on which new pods get no network. It reads only pods.
pub fn pods_without_network(objects: &Objects, now: Timestamp) -> Vec<&ObjectRef> {
    cluster::pods_without_network(&Reader::new(objects, now))
}

/// Nodes and webhooks concern every namespace, and other objects outside of namespaces only those that they name.
fn concerns_namespace(reader: &Reader<'_>, kind: &Kind, object: &ObjectRef) -> bool {
    let namespace = &reader.objects.namespace;
    let is_shared = kind == &NODE || kind == &NAMESPACE || kind.plural.ends_with("webhookconfigurations");
    namespace.is_empty()
        || kind.namespaced
        || is_shared
        || (reader.may_scan(object) && mentions(object, &format!(r#""namespace":"{namespace}""#)))
}

/// For all subjects but pods. Of a workload it leaves out what its running pods tell.
fn own_problem(reader: &Reader<'_>, object: &ObjectRef) -> Option<Problem> {
    if object.meta().is_deleting() {
        // A chart says why it is not uninstalled, and how to go on.
        let of_chart = HELM_CHART.is(object.key().resource()).then(|| addons::of_chart(reader, object));
        return of_chart.flatten().or_else(|| cluster::of_deletion(reader, object));
    }
    match object.key().resource() {
        "nodes" => cluster::of_node(reader, object),
        "persistentvolumeclaims" => claims::problem(reader, object).or_else(|| claims::of_growth(reader, object)),
        "persistentvolumes" => conditions::of_volume(reader, object),
        "services" => routes::of_service(reader, object),
        "ingresses.networking.k8s.io" => routes::of_ingress(reader, object),
        resource if resource.ends_with("routes.gateway.networking.k8s.io") => gateways::of_route(reader, object),
        resource if traefik::ROUTES.iter().any(|kind| kind.is(resource)) => traefik::of_route(reader, object),
        "networkpolicies.networking.k8s.io" => policies::problem(reader, object),
        "poddisruptionbudgets.policy" => budgets::problem(reader, object),
        resource if resource.ends_with("rolebindings.rbac.authorization.k8s.io") => bindings::problem(reader, object),
        resource if VOLUME_SNAPSHOT.is(resource) => claims::of_snapshot(reader, object),
        resource if ADDON.is(resource) => addons::of_addon(reader, object),
        resource if HELM_CHART.is(resource) => addons::of_chart(reader, object),
        resource if HELM_CHART_CONFIG.is(resource) => addons::of_chart_config(reader, object),
        "cronjobs.batch" => workloads::of_cron_job(reader, object),
        // Its Deployment or CronJob speaks for it.
        "replicasets.apps" | "jobs.batch" if workloads::has_parent(object) => None,
        resource if workloads::is_workload(resource) => {
            workloads::problem(reader, object).or_else(|| templates::problem(reader, object))
        }
        resource if resource.contains("webhookconfigurations") => routes::of_webhooks(reader, object),
        _ => conditions::problem(reader, object),
    }
}
