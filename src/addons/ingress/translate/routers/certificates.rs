//! Tells the leader which hosts Traefik's routes use, and for which a `certResolver` asks for a certificate.

use super::fields::Field;
use super::http::hosts_of;
use super::{Owner, owner};
use crate::rule::Source;
use crate::traefik::INGRESS_ROUTE;
use crate::traefik::chart::WEBSECURE;
use crate::traefik::state::State;
use skiff_client::Snapshot;
use skiff_object::view::IngressTls;
use skiff_object::{Tree, TreePath};

pub fn is_served(route: &Source, snap: &Snapshot, state: &State) -> bool {
    matches!(owner(&route.object, snap, state), Owner::Skiff(_))
}

pub fn hosts(route: &Tree) -> Vec<String> {
    let routes = Field::spec(route).at("routes").items().unwrap_or_default();
    let mut hosts: Vec<String> = routes.iter().flat_map(hosts_of).collect();
    hosts.sort();
    hosts.dedup();
    hosts
}

/// Returns the Secret that skiff is to fill for a route, with its hosts.
pub fn implied_tls(route: &Source, state: &State) -> Option<IngressTls> {
    let tree = route.object.tree();
    let entry_points = tree.items("spec.entryPoints");
    // The TLS settings of an entry point apply only to the routes that have none.
    let inherits_resolver = state.chart.has_cert_resolver
        && INGRESS_ROUTE.contains(route.kind)
        && tree["spec"]["tls"].is_null()
        && (entry_points.is_empty() || entry_points.iter().any(|name| *name == WEBSECURE));
    let has_resolver =
        !tree.text("spec.tls.certResolver").is_empty() && tree.flag("spec.tls.passthrough") != Some(true);
    if !(has_resolver || inherits_resolver)
        || !tree.text("spec.tls.secretName").is_empty()
        || route.object.meta().is_deleting()
    {
        return None;
    }

    // Many routes name the same wildcard in `domains`, and each would get a certificate of its own for it.
    let mut hosts = hosts(&tree);
    if hosts.is_empty() {
        let domains = tree.items("spec.tls.domains").iter();
        let names = domains.flat_map(|domain| domain.at("main").into_iter().chain(domain.items("sans")));
        hosts.extend(names.filter_map(Tree::as_str).map(str::to_owned));
    }
    let kind = if INGRESS_ROUTE.contains(route.kind) { "route" } else { "tcp" };
    let name = format!("{:.230}", route.object.key().name());
    let secret_name = format!("{}-{kind}-skiff-tls", name.trim_end_matches('.'));
    Some(IngressTls { hosts, secret_name }).filter(|tls| !tls.hosts.is_empty())
}
