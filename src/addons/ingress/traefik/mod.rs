//! What the users of k3s write for its Traefik: custom resources, rules, middlewares and the values of its chart.
//!
//! These are input formats. `translate/routers` turns them into the one routing table.

pub(crate) mod chart;
mod harmless;
mod installations;
pub(crate) mod matcher;
pub(crate) mod middleware;
pub(crate) mod selection;
pub(crate) mod state;
pub(crate) mod syntax;
pub mod takeover;
mod values;

use crate::rule::Source;
use skiff_client::Snapshot;
use skiff_object::Kind;

pub(crate) use installations::may_reveal_traefik;
pub use installations::{CONTROLLER, INSTALLATION_KINDS, is_traefik_image};
pub use state::{Restrictions, held_routes, new_restrictions};

/// The class of k3s.
pub const CLASS: &str = "traefik";
/// k3s installs the chart here.
pub const CHART_NAMESPACE: &str = "kube-system";
pub static CHART: Kind = Kind::fixed("helm.cattle.io", "v1", "HelmChart", "helmcharts", true);
pub static CHART_CONFIG: Kind = Kind::fixed("helm.cattle.io", "v1", "HelmChartConfig", "helmchartconfigs", true);

const GROUP: &str = "traefik.io";
/// The group of Traefik 2.
pub(crate) const OLD_GROUP: &str = "traefik.containo.us";

/// One resource in the present group and in the old one.
pub(crate) type Family = [Kind; 2];

const fn family(kind: &'static str, plural: &'static str) -> Family {
    [Kind::fixed(GROUP, "v1alpha1", kind, plural, true), Kind::fixed(OLD_GROUP, "v1alpha1", kind, plural, true)]
}

pub(crate) static INGRESS_ROUTE: Family = family("IngressRoute", "ingressroutes");
pub(crate) static INGRESS_ROUTE_TCP: Family = family("IngressRouteTCP", "ingressroutetcps");
pub(crate) static INGRESS_ROUTE_UDP: Family = family("IngressRouteUDP", "ingressrouteudps");
pub(crate) static MIDDLEWARE: Family = family("Middleware", "middlewares");
pub(crate) static MIDDLEWARE_TCP: Family = family("MiddlewareTCP", "middlewaretcps");
pub(crate) static SERVERS_TRANSPORT: Family = family("ServersTransport", "serverstransports");
static SERVERS_TRANSPORT_TCP: Family = family("ServersTransportTCP", "serverstransporttcps");
pub(crate) static TLS_OPTION: Family = family("TLSOption", "tlsoptions");
pub(crate) static TLS_STORE: Family = family("TLSStore", "tlsstores");
static TRAEFIK_SERVICE: Family = family("TraefikService", "traefikservices");

/// All resources are defined, also those that skiff only reports, so that a folder with one of them can be applied.
/// Routes come last, so that a node that watches them in this order knows their guards first.
pub static KINDS: [&Kind; 20] = {
    let families = [
        &TLS_OPTION,
        &TLS_STORE,
        &MIDDLEWARE,
        &MIDDLEWARE_TCP,
        &SERVERS_TRANSPORT,
        &SERVERS_TRANSPORT_TCP,
        &TRAEFIK_SERVICE,
        &INGRESS_ROUTE_UDP,
        &INGRESS_ROUTE_TCP,
        &INGRESS_ROUTE,
    ];
    let mut kinds = [&TLS_OPTION[0]; 20];
    let mut at = 0;
    while at < kinds.len() {
        kinds[at] = &families[at / 2][at % 2];
        at += 1;
    }
    kinds
};

/// The kinds that publish something by themselves.
pub fn route_kinds() -> impl Iterator<Item = &'static Kind> {
    [&INGRESS_ROUTE, &INGRESS_ROUTE_TCP, &INGRESS_ROUTE_UDP].into_iter().flatten()
}

pub(crate) fn is_resource(kind: &Kind) -> bool {
    kind.group == GROUP || kind.group == OLD_GROUP
}

/// Returns whether `source` is in the old group, and the present group has an object of its name. kubectl leaves such
/// an object behind when a file changes its `apiVersion`.
pub(crate) fn is_superseded(snap: &Snapshot, source: &Source) -> bool {
    let key = source.object.key();
    let is_successor = |kind: &&Kind| kind.group == GROUP && kind.kind == source.kind.kind;
    source.kind.group == OLD_GROUP
        && KINDS
            .into_iter()
            .filter(is_successor)
            .any(|kind| snap.object(&kind.key(key.namespace(), key.name())).is_some())
}

/// Returns whether every resource that `snap` has a definition of has been listed.
pub(crate) fn has_listed(snap: &Snapshot) -> bool {
    crate::translate::has_listed(snap, &KINDS)
}
