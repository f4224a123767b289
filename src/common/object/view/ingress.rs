//! The names by which other components know the objects of the built-in ingress.

use crate::ObjectRef;

/// Name of the packaged IngressClass and GatewayClass.
pub const CLASS: &str = "skiff";
/// The controller name in classes that skiff serves.
pub const CONTROLLER: &str = "skiff.io/ingress";
/// The controller says here, on the packaged class, what it has decided about Traefik's formats.
pub const STATE_ANNOTATION: &str = "traefik.skiff.io/state";
/// The selector of Traefik's chart, for the release of k3s. NetworkPolicies name the built-in ingress with it.
pub const TRAEFIK_LABELS: [(&str, &str); 2] =
    [("app.kubernetes.io/name", "traefik"), ("app.kubernetes.io/instance", "traefik-kube-system")];
/// Admission has filled in the class of an Ingress with this annotation.
pub const DEFAULTED_ANNOTATION: &str = "ingress.skiff.io/class-is-defaulted";

pub const SERVICE_NAMESPACE: &str = "kube-system";
/// The Service in front of the ingress. It is not named `traefik`, since Helm would then refuse to install a real Traefik.
pub const SERVICE_NAME: &str = "skiff-ingress";
/// Marks that Service. The value says whether it wants an address from a load balancer.
pub const ADDRESS_LABEL: &str = "ingress.skiff.io/address";
/// This value of the label says that nobody has asked for the address. The cluster may have no load balancer at all.
pub const OPTIONAL: &str = "optional";

/// A node publishes its problems in this annotation, with the ports that its ingress cannot open.
pub const NODE_HEALTH: &str = "node.skiff.io/health";

/// A Service of a user may have the same name.
pub fn is_front_service(service: &ObjectRef) -> bool {
    let key = service.key();
    (key.namespace(), key.name()) == (SERVICE_NAMESPACE, SERVICE_NAME) && service.meta().label(ADDRESS_LABEL).is_some()
}

/// Returns the Service that answers in DNS for one that does not exist. Tunnels know the ingress of k3s as `traefik`.
pub fn stand_in_for(namespace: &str, name: &str) -> Option<&'static str> {
    ((namespace, name) == (SERVICE_NAMESPACE, "traefik")).then_some(SERVICE_NAME)
}
