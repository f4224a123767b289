//! Translates GatewayClasses.

use super::super::CONTROLLER;
use super::super::status::outcome;
use super::{Problem, Translator};
use skiff_object::tree::json;
use skiff_object::view::gateway::{GATEWAY_CLASS, GatewayClass};
use skiff_object::{ObjectRef, Tree};

/// Sorted. Upstream's conformance suite chooses its tests by this list.
const FEATURES: &[&str] = &[
    "BackendTLSPolicy",
    "BackendTLSPolicySANValidation",
    "GRPCRoute",
    "GRPCRouteNamedRouteRule",
    "Gateway",
    "GatewayAddressEmpty",
    "GatewayBackendClientCertificate",
    "GatewayFrontendClientCertificateValidation",
    "GatewayFrontendClientCertificateValidationInsecureFallback",
    "GatewayHTTPListenerIsolation",
    "GatewayHTTPSListenerDetectMisdirectedRequests",
    "GatewayInfrastructurePropagation",
    "GatewayPort8080",
    "GatewayStaticAddresses",
    "HTTPRoute",
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket",
    "HTTPRouteBackendRequestHeaderModification",
    "HTTPRouteBackendTimeout",
    "HTTPRouteCORS",
    "HTTPRouteDestinationPortMatching",
    "HTTPRouteHostRewrite",
    "HTTPRouteMethodMatching",
    "HTTPRouteNamedRouteRule",
    "HTTPRouteParentRefPort",
    "HTTPRoutePathRedirect",
    "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect",
    "HTTPRouteQueryParamMatching",
    "HTTPRouteRequestMirror",
    "HTTPRouteRequestMultipleMirrors",
    "HTTPRouteRequestPercentageMirror",
    "HTTPRouteRequestTimeout",
    "HTTPRouteResponseHeaderModification",
    "HTTPRouteSchemeRedirect",
    "ListenerSet",
    "ReferenceGrant",
    "TCPRoute",
    "TLSRoute",
    "TLSRouteModeMixed",
    "TLSRouteModeTerminate",
];

impl Translator<'_> {
    /// The classes whose Gateways skiff serves.
    pub(super) fn gateway_classes(&mut self) -> Vec<ObjectRef> {
        let mut classes = Vec::new();
        for source in self.oldest_first(&[&GATEWAY_CLASS]) {
            let spec = &source.object.view::<GatewayClass>().spec;
            if spec.controller_name == CONTROLLER {
                let rejected = spec.parameters_ref.as_ref().map(|_| no_parameters());
                self.status(&source, |_| {
                    let features: Vec<Tree> = FEATURES.iter().map(|name| json!({"name": name})).collect();
                    json!({"conditions": [outcome("Accepted", rejected.as_ref())], "supportedFeatures": features})
                });
                classes.extend(rejected.is_none().then_some(source.object));
            }
        }
        classes
    }
}

pub fn no_parameters() -> Problem {
    Problem("InvalidParameters", "parametersRef is not supported".into())
}
