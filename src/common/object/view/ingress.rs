//! The names by which admission, DNS and diagnosis know the objects of the built-in ingress.

/// Name of the packaged IngressClass and GatewayClass.
pub const CLASS: &str = "skiff";
/// The controller name in classes that skiff serves.
pub const CONTROLLER: &str = "skiff.io/ingress";
/// The controller says here, on the packaged class, what it has decided about Traefik's formats.
pub const STATE_ANNOTATION: &str = "traefik.skiff.io/state";
/// Admission has filled in the class of an Ingress with this annotation.
pub const DEFAULTED_ANNOTATION: &str = "ingress.skiff.io/class-is-defaulted";

pub const SERVICE_NAMESPACE: &str = "kube-system";
/// The Service in front of the ingress. It is not named `traefik`, since Helm would then refuse to install a real Traefik.
pub const SERVICE_NAME: &str = "skiff-ingress";
/// Marks that Service. The value says whether it wants an address from a load balancer.
pub const ADDRESS_LABEL: &str = "ingress.skiff.io/address";
/// This value of the label says that nobody has asked for the address. The cluster may have no load balancer at all.
pub const OPTIONAL: &str = "optional";
