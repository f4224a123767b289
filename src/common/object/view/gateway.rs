//! Gateway API. These are custom resources; their definitions fill in the defaults.

use super::{LabelSelector, Raw};
use crate::{Kind, StringMap};

pub const GROUP: &str = "gateway.networking.k8s.io";

pub static GATEWAY_CLASS: Kind = Kind::fixed(GROUP, "v1", "GatewayClass", "gatewayclasses", false);
pub static GATEWAY: Kind = Kind::fixed(GROUP, "v1", "Gateway", "gateways", true);
pub static HTTP_ROUTE: Kind = Kind::fixed(GROUP, "v1", "HTTPRoute", "httproutes", true);
pub static GRPC_ROUTE: Kind = Kind::fixed(GROUP, "v1", "GRPCRoute", "grpcroutes", true);
pub static TLS_ROUTE: Kind = Kind::fixed(GROUP, "v1", "TLSRoute", "tlsroutes", true);
pub(crate) static REFERENCE_GRANT: Kind = Kind::fixed(GROUP, "v1beta1", "ReferenceGrant", "referencegrants", true);
pub static TCP_ROUTE: Kind = Kind::fixed(GROUP, "v1", "TCPRoute", "tcproutes", true);
pub static LISTENER_SET: Kind = Kind::fixed(GROUP, "v1", "ListenerSet", "listenersets", true);
pub static BACKEND_TLS_POLICY: Kind = Kind::fixed(GROUP, "v1", "BackendTLSPolicy", "backendtlspolicies", true);
pub static KINDS: [&Kind; 9] = [
    &GATEWAY_CLASS,
    &GATEWAY,
    &LISTENER_SET,
    &HTTP_ROUTE,
    &GRPC_ROUTE,
    &TLS_ROUTE,
    &TCP_ROUTE,
    &BACKEND_TLS_POLICY,
    &REFERENCE_GRANT,
];

views! {
    GatewayClass = "gatewayclasses.gateway.networking.k8s.io",
    Gateway = "gateways.gateway.networking.k8s.io",
    HttpRoute = "httproutes.gateway.networking.k8s.io",
    GrpcRoute = "grpcroutes.gateway.networking.k8s.io",
    TlsRoute = "tlsroutes.gateway.networking.k8s.io",
    TcpRoute = "tcproutes.gateway.networking.k8s.io",
    ListenerSet = "listenersets.gateway.networking.k8s.io",
    BackendTlsPolicy = "backendtlspolicies.gateway.networking.k8s.io",
    ReferenceGrant = "referencegrants.gateway.networking.k8s.io",
}

#[derive(Default, serde::Deserialize)]
pub struct HttpRoute(pub std::sync::Arc<Route>);
#[derive(Default, serde::Deserialize)]
pub struct GrpcRoute(pub std::sync::Arc<Route>);
#[derive(Default, serde::Deserialize)]
pub struct TlsRoute(pub std::sync::Arc<Route>);
#[derive(Default, serde::Deserialize)]
pub struct TcpRoute(pub std::sync::Arc<Route>);

#[derive(Clone, Debug, PartialEq, serde::Deserialize)]
#[serde(untagged)]
pub enum MethodMatch {
    Http(String),
    Grpc(GrpcMethod),
}

fields! {
    GatewayClass { spec: GatewayClassSpec }
    GatewayClassSpec { controller_name: String, parameters_ref: Option<Raw> }

    Gateway { spec: GatewaySpec }
    GatewaySpec {
        gateway_class_name: String,
        listeners: Vec<Listener>,
        addresses: Vec<TypedValue>,
        infrastructure: Infrastructure,
        allowed_listeners: AllowedRoutes,
        tls: GatewayTls,
    }
    Infrastructure { labels: StringMap, annotations: StringMap, parameters_ref: Option<Raw> }
    GatewayTls { frontend: FrontendTls, backend: GatewayBackendTls }
    GatewayBackendTls { client_certificate_ref: Option<ObjectReference> }
    FrontendTls { default: TlsConfig, per_port: Vec<PortTls> }
    PortTls { port: u16, tls: TlsConfig }
    TlsConfig { validation: Option<TlsValidation> }
    /// How to verify clients or backends.
    TlsValidation {
        ca_certificate_refs: Vec<ObjectReference>,
        mode: String,
        #[serde(rename = "wellKnownCACertificates")]
        well_known_ca_certificates: String,
        hostname: String,
        subject_alt_names: Vec<SubjectAltName>,
    }
    SubjectAltName { hostname: String, uri: String }

    BackendTlsPolicy { spec: BackendTlsPolicySpec, status: RouteStatus }
    BackendTlsPolicySpec { target_refs: Vec<ObjectReference>, validation: TlsValidation }

    ListenerSet { spec: ListenerSetSpec }
    ListenerSetSpec { parent_ref: ObjectReference, listeners: Vec<Listener> }
    Listener {
        name: String,
        hostname: String,
        port: u16,
        protocol: String,
        tls: ListenerTls,
        allowed_routes: AllowedRoutes,
    }
    ListenerTls { mode: String, certificate_refs: Vec<ObjectReference>, frontend_validation: Option<Raw> }
    AllowedRoutes { kinds: Vec<ObjectReference>, namespaces: RouteNamespaces }
    RouteNamespaces { from: String, selector: Option<LabelSelector> }

    /// A reference to a parent, a backend, a Secret or a kind.
    ObjectReference {
        group: Option<String>,
        kind: Option<String>,
        namespace: Option<String>,
        name: String,
        section_name: Option<String>,
        port: Option<u16>,
        weight: Option<u32>,
        filters: Vec<RouteFilter>,
    }

    /// The fields of all kinds of routes.
    Route { spec: RouteSpec, status: RouteStatus }
    RouteSpec { parent_refs: Vec<ObjectReference>, hostnames: Vec<String>, rules: Vec<RouteRule> }
    RouteStatus { #[serde(alias = "ancestors")] parents: Vec<ParentStatus> }
    ParentStatus { controller_name: String }
    RouteRule {
        matches: Vec<RouteMatch>,
        filters: Vec<RouteFilter>,
        backend_refs: Vec<ObjectReference>,
        timeouts: Timeouts,
    }
    Timeouts { request: Option<String>, backend_request: Option<String> }
    RouteMatch { path: TypedValue, method: Option<MethodMatch>, headers: Vec<TypedValue>, query_params: Vec<TypedValue> }
    GrpcMethod { #[serde(rename = "type")] kind: String, service: String, method: String }
    /// A header, a query parameter, a path or an address.
    TypedValue { #[serde(rename = "type")] kind: String, name: String, value: String }

    RouteFilter {
        #[serde(rename = "type")]
        kind: String,
        request_header_modifier: Option<Box<HeaderModifier>>,
        response_header_modifier: Option<Box<HeaderModifier>>,
        request_redirect: Option<Box<UrlModifier>>,
        url_rewrite: Option<Box<UrlModifier>>,
        request_mirror: Option<Box<RequestMirror>>,
        cors: Option<Box<CorsFilter>>,
    }
    HeaderModifier { set: Vec<TypedValue>, add: Vec<TypedValue>, remove: Vec<String> }
    UrlModifier {
        scheme: Option<String>,
        hostname: Option<String>,
        port: Option<u16>,
        path: PathModifier,
        status_code: Option<u16>,
    }
    PathModifier { #[serde(rename = "type")] kind: String, replace_full_path: Option<String>, replace_prefix_match: Option<String> }
    RequestMirror { backend_ref: ObjectReference, percent: Option<u32>, fraction: Option<Fraction> }
    Fraction { numerator: u32, denominator: u32 }
    CorsFilter {
        allow_origins: Vec<String>,
        allow_methods: Vec<String>,
        allow_headers: Vec<String>,
        expose_headers: Vec<String>,
        allow_credentials: bool,
        max_age: u32,
    }

    ReferenceGrant { spec: ReferenceGrantSpec }
    ReferenceGrantSpec { from: Vec<ObjectReference>, to: Vec<ObjectReference> }
}

impl ObjectReference {
    /// Whether group and kind are those of `kind`, where they are given.
    pub fn is(&self, kind: &Kind) -> bool {
        self.group.as_ref().is_none_or(|group| *group == kind.group)
            && self.kind.as_ref().is_none_or(|name| *name == kind.kind)
    }
}
