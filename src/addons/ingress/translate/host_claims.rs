//! Lists the host names of Ingresses, Gateways and routes, and the Secrets in which they ask for a certificate.

use std::sync::Arc;

use super::canary::is_canary;
use super::routers::certificates;
use super::{Inputs, Memo, Network, has_gateway_api, ingress_class, translate, unless_quarantined};
use crate::CONTROLLER;
use crate::reservation::Certificate;
use crate::rule::Source;
use crate::settings::{boolean, list};
use crate::traefik::{self, state::State};
use skiff_client::{ObjectEvent, ObjectView, Snapshot};
use skiff_object::Key;
use skiff_object::kind::{CUSTOM_RESOURCE_DEFINITION, INGRESS, SECRET};
use skiff_object::names::is_dns1123_subdomain;
use skiff_object::view::gateway::{
    self, GATEWAY, GATEWAY_CLASS, GRPC_ROUTE, Gateway, GatewayClass, GrpcRoute, HTTP_ROUTE, HttpRoute, LISTENER_SET,
    Listener, ListenerSet, RouteSpec, TLS_ROUTE, TlsRoute,
};
use skiff_object::view::{Ingress, IngressClass, IngressSpec, IngressTls};

const TLS_ACME: &str = "kubernetes.io/tls-acme";
const CERT_RESOLVER: &str = "traefik.ingress.kubernetes.io/router.tls.certresolver";
const ENTRY_POINTS: &str = "traefik.ingress.kubernetes.io/router.entrypoints";

/// One use of a host name, by an object of any class.
pub struct HostClaim {
    pub source: Source,
    /// Empty if the object names none.
    pub host: String,
    pub secret: SecretUse,
    /// The Gateway or route that keeps the host from an Ingress that asks for a certificate.
    pub reserved_by: Option<Source>,
    /// The namespaces of a route's parents, which it asks to terminate TLS for the host.
    pub shared_with: Arc<[String]>,
}

/// Who is to fill the Secret, which is in the namespace of the object.
#[derive(Clone)]
pub enum SecretUse {
    /// There is none, or it is the user's.
    Manual,
    Requested(String),
    CertManager(String),
}

/// The claims, the oldest first. `None` while Gateways or Traefik's routes may be missing from `snap`.
///
/// May translate all routes, so it can take long.
pub fn host_claims(snap: &Snapshot) -> Option<Vec<HostClaim>> {
    if !has_gateway_api(snap) || !traefik::has_listed(snap) {
        return None;
    }
    let classes = snap.list::<IngressClass>("");
    let state = State::of(snap);
    let mut claims = Vec::new();

    for kind in [&INGRESS, &GATEWAY, &LISTENER_SET, &HTTP_ROUTE, &GRPC_ROUTE, &TLS_ROUTE]
        .into_iter()
        .chain(traefik::route_kinds())
    {
        let prefix = kind.resource().prefix();
        for object in snap.range(&prefix) {
            add_object(&mut claims, &Source { kind, object: object.clone() }, snap, &classes, &state);
        }
    }

    claims.sort_by_key(|claim| claim.source.object.meta().creation_timestamp);
    add_reservations(snap, &mut claims);
    Some(claims)
}

/// For servers that issue no certificates: tells the objects that wait for one in vain.
pub fn unanswered_requests(snap: &Snapshot) -> Vec<ObjectEvent> {
    // cert-manager can be set up to answer the same annotation.
    let has_cert_manager = snap.object(&CUSTOM_RESOURCE_DEFINITION.key("", "certificates.cert-manager.io")).is_some();
    let classes = snap.list::<IngressClass>("");
    let state = State::of(snap);
    let mut warnings = Vec::new();

    for kind in [&INGRESS, &GATEWAY].into_iter().filter(|_| !has_cert_manager).chain(traefik::route_kinds()) {
        let prefix = kind.resource().prefix();
        let sources = snap.range(&prefix).map(|object| Source { kind, object: object.clone() });
        for source in sources.filter(|source| asks_for_certificate(source, &state)) {
            let mut claims = Vec::new();
            add_object(&mut claims, &source, snap, &classes, &state);
            let is_missing = |name: &str| {
                is_dns1123_subdomain(name).is_empty() && snap.object(&SECRET.key(source.namespace(), name)).is_none()
            };
            if claims.iter().any(|claim| matches!(&claim.secret, SecretUse::Requested(name) if is_missing(name))) {
                let why =
                    "automatic certificates are off: set --acme-email or --local-ca-domains with `skiff config set`";
                warnings.push(source.warning("CertificateRefused", why));
            }
        }
    }
    warnings
}

/// The TLS entry of an Ingress that asks for a certificate and names no Secret, as is usual with Traefik.
pub(super) fn implied_tls(source: &Source, spec: &IngressSpec, state: &State) -> Option<IngressTls> {
    if !asks_for_certificate(source, state) || spec.tls.iter().any(|tls| !tls.secret_name.is_empty()) {
        return None;
    }

    let listed: Vec<String> = spec.tls.iter().flat_map(|tls| tls.hosts.clone()).collect();
    let hosts = if listed.is_empty() { hosts_of_rules(spec) } else { listed };
    let name = format!("{:.240}", source.object.key().name());
    Some(IngressTls { hosts, secret_name: format!("{}-skiff-tls", name.trim_end_matches('.')) })
}

/// Whom an object asks for certificates, unless that is cert-manager.
#[derive(Clone, Copy, PartialEq)]
enum Provider {
    Nobody,
    Skiff,
}

pub(super) fn asks_for_certificate(source: &Source, state: &State) -> bool {
    if traefik::is_resource(source.kind) {
        return certificates::implied_tls(source, state).is_some();
    }

    let meta = source.object.meta();
    let is_asking = meta.annotation(TLS_ACME).is_some_and(|value| boolean(value.trim()).is_ok_and(|is_on| is_on))
        || meta.annotation(CERT_RESOLVER).is_some_and(|name| !name.is_empty())
        || (state.chart.has_cert_resolver && leaves_tls_to_entry_point(source));
    is_asking && !is_for_cert_manager(source) && !is_canary(source) && !meta.is_deleting()
}

fn leaves_tls_to_entry_point(source: &Source) -> bool {
    let entry_points = source.object.meta().annotation(ENTRY_POINTS);
    *source.kind == INGRESS
        && entry_points.is_none_or(|names| list(names).any(|name| name == traefik::chart::WEBSECURE))
        && source.object.view::<Ingress>().spec.tls.iter().all(|tls| tls.secret_name.is_empty())
}

fn is_for_cert_manager(source: &Source) -> bool {
    source.object.meta().annotations.keys().any(|key| key.contains("cert-manager.io/"))
}

fn secret_use(source: &Source, name: &str, provider: Provider) -> SecretUse {
    match provider {
        _ if name.is_empty() => SecretUse::Manual,
        Provider::Skiff => SecretUse::Requested(name.to_owned()),
        Provider::Nobody if is_for_cert_manager(source) => SecretUse::CertManager(name.to_owned()),
        Provider::Nobody => SecretUse::Manual,
    }
}

fn hosts_of_rules(spec: &IngressSpec) -> Vec<String> {
    spec.rules.iter().map(|rule| rule.host.clone()).filter(|host| !host.is_empty()).collect()
}

fn add(claims: &mut Vec<HostClaim>, source: &Source, host: &str, secret: SecretUse) {
    let host = host.to_ascii_lowercase();
    claims.push(HostClaim { source: source.clone(), host, secret, reserved_by: None, shared_with: Arc::default() });
}

fn add_object(
    claims: &mut Vec<HostClaim>,
    source: &Source,
    snap: &Snapshot,
    classes: &[ObjectView<IngressClass>],
    state: &State,
) {
    let object = &source.object;
    let provider =
        |is_served| if is_served && asks_for_certificate(source, state) { Provider::Skiff } else { Provider::Nobody };
    match source.kind {
        kind if *kind == INGRESS => {
            add_ingress(
                claims,
                source,
                provider(ingress_class::serving_class(object, classes, state).is_some()),
                state,
            );
        }
        kind if traefik::is_resource(kind) => {
            certificates::hosts(&object.tree()).iter().for_each(|host| add(claims, source, host, SecretUse::Manual));
            if let Some(tls) =
                certificates::implied_tls(source, state).filter(|_| certificates::is_served(source, snap, state))
            {
                tls.hosts
                    .iter()
                    .for_each(|host| add(claims, source, host, SecretUse::Requested(tls.secret_name.clone())));
            }
        }
        kind if *kind == GATEWAY => {
            let gateway = object.view::<Gateway>();
            let class = snap.object(&GATEWAY_CLASS.key("", &gateway.spec.gateway_class_name));
            let is_served = class.is_some_and(|it| it.view::<GatewayClass>().spec.controller_name == CONTROLLER);
            add_listeners(claims, source, &gateway.spec.listeners, provider(is_served));
        }
        kind if *kind == LISTENER_SET => {
            add_listeners(claims, source, &object.view::<ListenerSet>().spec.listeners, Provider::Nobody);
        }
        kind if *kind == GRPC_ROUTE => add_route(claims, source, &object.view::<GrpcRoute>().0.spec),
        kind if *kind == TLS_ROUTE => add_route(claims, source, &object.view::<TlsRoute>().0.spec),
        _ => add_route(claims, source, &object.view::<HttpRoute>().0.spec),
    }
}

fn add_route(claims: &mut Vec<HostClaim>, source: &Source, spec: &RouteSpec) {
    let parents: Arc<[String]> = spec.parent_refs.iter().filter_map(|parent| parent.namespace.clone()).collect();
    for host in &spec.hostnames {
        claims.push(HostClaim {
            source: source.clone(),
            host: host.to_ascii_lowercase(),
            secret: SecretUse::Manual,
            reserved_by: None,
            shared_with: parents.clone(),
        });
    }
}

fn add_ingress(claims: &mut Vec<HostClaim>, source: &Source, provider: Provider, state: &State) {
    let ingress = source.object.view::<Ingress>();
    let of_rules = hosts_of_rules(&ingress.spec);
    for host in &of_rules {
        add(claims, source, host, SecretUse::Manual);
    }

    // Only one entry stands for the hosts of the rules, or a small Ingress could have a huge number of claims.
    let mut of_rules = Some(of_rules);
    let implied = implied_tls(source, &ingress.spec, state);
    for tls in implied.iter().chain(&ingress.spec.tls) {
        let hosts = if tls.hosts.is_empty() { of_rules.take().unwrap_or_default() } else { tls.hosts.clone() };
        let secret = secret_use(source, &tls.secret_name, provider);
        for host in &hosts {
            add(claims, source, host, secret.clone());
        }
        if hosts.is_empty() {
            add(claims, source, "", secret);
        }
    }
}

fn add_listeners(claims: &mut Vec<HostClaim>, source: &Source, listeners: &[Listener], provider: Provider) {
    for listener in listeners {
        let terminates = matches!(listener.protocol.as_str(), "HTTPS" | "TLS") && listener.tls.mode != "Passthrough";
        // A ReferenceGrant allows reading a Secret, not writing it.
        let reference = listener.tls.certificate_refs.first().filter(|it| {
            terminates && it.is(&SECRET) && it.namespace.as_deref().is_none_or(|name| name == source.namespace())
        });
        let name = reference.map_or("", |it| it.name.as_str());
        add(claims, source, &listener.hostname, secret_use(source, name, provider));
    }
}

fn add_reservations(snap: &Snapshot, claims: &mut [HostClaim]) {
    let is_request = |claim: &HostClaim| {
        claim.source.kind.group != gateway::GROUP && matches!(claim.secret, SecretUse::Requested(_))
    };
    let gateways = GATEWAY.resource().prefix();
    if !claims.iter().any(is_request) || snap.range(&gateways).next().is_none() {
        return;
    }

    let secrets = |key: &Key| snap.object(key).cloned();
    let inputs = Inputs {
        routes: snap,
        services: snap,
        secrets: &secrets,
        cluster_domain: "cluster.local",
        network: Network { policies: Some(snap), pod_networks: &[], node: None },
        addresses: None,
        enter: &unless_quarantined,
    };
    let table = translate(inputs, &mut Memo::default()).table;
    for claim in claims {
        if is_request(claim) {
            claim.reserved_by = table.reserved_by(&claim.host, &claim.source, Certificate::Other).cloned();
        }
    }
}
