//! Resolves what routes refer to: Services, certificates and regular expressions.

use std::net::SocketAddr;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};

use super::super::expression::{Anchor, Expression};
use super::super::path::PathMatch;
use super::super::rule::{Protocol, Source, Upstream};
use super::super::spelling::LooseMatch;
use super::super::table::Route;
use super::super::trust::Bundle;
use super::limits::Limit;
use super::{Problem, Translator};
use skiff_base::error::ErrorChain;
use skiff_base::text;
use skiff_client::ObjectView;
use skiff_object::kind::{CONFIG_MAP, SECRET, SERVICE};
use skiff_object::view::gateway::{GATEWAY, ObjectReference};
use skiff_object::view::{EndpointSlice, IngressPort, Service, ServicePort};
use skiff_object::{Key, Kind, ObjectRef, Tree};
use skiff_security::dynamic_certificate::DynamicCertificate;
use skiff_security::{Identity, tls, x509};

/// Each host is compared with each name. Public CAs allow a few hundred.
const CERTIFICATE_NAMES_MAX: usize = 1000;

#[derive(Clone)]
pub struct Certificate {
    pub served: Arc<DynamicCertificate>,
    pub names: Arc<[String]>,
}

/// Whether a name in a certificate is valid for `host`.
fn covers(name: &str, host: &str) -> bool {
    name == host || name.strip_prefix("*.").is_some_and(|to| host.split_once('.').is_some_and(|(_, rest)| rest == to))
}

impl Translator<'_> {
    pub(super) fn expression(
        &mut self,
        source: &Source,
        text: &str,
        anchor: Anchor,
    ) -> Result<Arc<Expression>, String> {
        let id = (source.namespace().to_owned(), text.to_owned(), anchor);
        if let Some(known) = self.expressions.get(&id) {
            return known.clone();
        }

        self.usage.reserve(source, Limit::Instructions, Expression::parsing_cost(text) as usize).map_err(|it| it.1)?;
        let compile = || Expression::compile(text, anchor).map(Arc::new).map_err(|error| error.to_string());
        let compiled = self.memo.expressions.get((text.to_owned(), anchor), compile);

        // The size is known only now. The last expression may exceed the limit, and then leaves nothing for the next.
        self.usage.add(source, Limit::Instructions, compiled.as_ref().map_or(0, |it| it.size() as usize));
        self.expressions.entry(id).or_insert(compiled).clone()
    }

    /// Extends the guards of a route, if it has any, to other spellings of its path.
    pub(super) fn guard_spellings(&mut self, route: &mut Route) {
        if route.rule.has_guards() {
            route.loose_path = Some(self.loose_match(&route.rule.source, &route.path));
        }
    }

    pub(super) fn loose_match(&mut self, source: &Source, path: &PathMatch) -> LooseMatch {
        match path {
            PathMatch::Exact(path) => LooseMatch::exact(path),
            PathMatch::Prefix(path) => LooseMatch::prefix(path),
            PathMatch::Text(text) => LooseMatch::text(text),
            PathMatch::Start(start) => LooseMatch::start(start),
            PathMatch::Regex(regex) => match regex.ignoring_case() {
                None => LooseMatch::Regex(regex.clone()),
                Some((text, anchor)) => self
                    .expression(source, &text, anchor)
                    .map_or_else(|_| LooseMatch::start(regex.start()), LooseMatch::Regex),
            },
        }
    }

    /// A Secret or ConfigMap, which nodes are then allowed to read.
    pub(super) fn load(&mut self, kind: &Kind, namespace: &str, name: &str) -> Result<ObjectRef, &'static str> {
        if name.is_empty() || name.contains('/') {
            return Err("invalid name");
        }
        let key = kind.key(namespace, name);
        self.out.references.secrets.insert(key.clone());
        (self.inputs.secrets)(&key).ok_or("not found")
    }

    /// The CA certificates of the valid references. Records the first invalid one, and fails if all are.
    pub(super) fn authorities(
        &mut self,
        source: &Source,
        references: &[ObjectReference],
        unresolved: &mut Option<Problem>,
    ) -> Result<Arc<Bundle>, Problem> {
        let mut valid = Vec::new();
        for reference in references {
            match self.authority(source, reference) {
                Ok(authority) => valid.push(authority),
                Err(problem) => _ = unresolved.get_or_insert(problem),
            }
        }
        if valid.is_empty() {
            return Err(Problem("NoValidCACertificate", "caCertificateRefs has no valid reference".into()));
        }

        let (keys, pems): (Vec<Key>, Vec<Arc<str>>) = valid.into_iter().unzip();
        if let Some(known) = self.bundles.get(&keys) {
            return Ok(known.clone());
        }
        self.usage.reserve(source, Limit::AuthorityBytes, pems.iter().map(|pem| pem.len()).sum())?;
        Ok(self.bundles.entry(keys).or_insert(Bundle::new(pems.join("\n"))).clone())
    }

    /// The CA certificates in Secrets and ConfigMaps of the namespace of `source`, which all have to be valid.
    pub(super) fn named_authorities(
        &mut self,
        source: &Source,
        names: &[(&Kind, &str)],
    ) -> Result<Arc<Bundle>, Problem> {
        let reference = |(kind, name): &(&Kind, &str)| ObjectReference {
            kind: Some(kind.kind.to_string()),
            name: (*name).to_owned(),
            ..ObjectReference::default()
        };
        let mut unresolved = None;
        let bundle = self.authorities(source, &Vec::from_iter(names.iter().map(reference)), &mut unresolved);
        unresolved.map_or(bundle, Err)
    }

    fn authority(&mut self, source: &Source, to: &ObjectReference) -> Result<(Key, Arc<str>), Problem> {
        let Some(kind) = [&CONFIG_MAP, &SECRET].into_iter().find(|kind| to.is(kind)) else {
            let reason = if *source.kind == GATEWAY { "InvalidCACertificateKind" } else { "InvalidKind" };
            return Err(Problem(reason, format!("{} is not a ConfigMap or a Secret", to.name)));
        };
        let namespace = self.permit(source, kind, to)?;
        let invalid = |why| Problem("InvalidCACertificateRef", format!("{} {namespace}/{}: {why}", kind.kind, to.name));
        let object = self.load(kind, namespace, &to.name).map_err(invalid)?;

        let key = object.key().clone();
        let pem = self.memo.authorities.get((key.clone(), object.revision()), || read_authority(kind, &object));
        Ok((key, pem.ok_or_else(|| invalid("ca.crt is missing or not a PEM certificate"))?))
    }

    pub(super) fn certificate(&mut self, namespace: &str, name: &str) -> Result<Certificate, Problem> {
        let invalid = |why: &str| Problem("InvalidCertificateRef", format!("Secret {namespace}/{name}: {why}"));
        let secret = self.load(&SECRET, namespace, name).map_err(invalid)?;
        let id = (secret.key().clone(), secret.revision());
        self.memo.certificates.get(id, || read_certificate(&secret)).map_err(|why| invalid(&why))
    }

    /// Warns if clients of `host` will reject the certificate. It is served nevertheless.
    pub(super) fn check_certificate(&mut self, source: &Source, secret: &str, certificate: &Certificate, host: &str) {
        if !host.is_empty() && !certificate.names.iter().any(|name| covers(name, host)) {
            let names: Vec<String> = certificate.names.iter().take(5).map(|name| format!("{name:.253}")).collect();
            let message = format!("the certificate in Secret {secret} is for {}, not {host}", names.join(", "));
            self.warn(source, Problem("CertificateMismatch", message));
        }
        if certificate.served.ends_secs() < self.inputs.routes.now().as_secs() {
            self.warn(source, Problem("CertificateExpired", format!("the certificate in Secret {secret} has expired")));
        }
    }

    /// The endpoints of a Service port. Without `protocol`, the port's `appProtocol` decides.
    pub(super) fn upstream(
        &mut self,
        namespace: &str,
        name: &str,
        wanted: &IngressPort,
        protocol: Option<Protocol>,
    ) -> Result<Arc<Upstream>, Problem> {
        let key = SERVICE.key(namespace, name);
        let service = self.inputs.services.get::<Service>(&key);
        self.upstream_of(key, service.as_deref(), wanted, protocol)
    }

    /// As [`Self::upstream`], for a Service that has been looked up already.
    pub(super) fn upstream_of(
        &mut self,
        key: Key,
        service: Option<&Service>,
        wanted: &IngressPort,
        protocol: Option<Protocol>,
    ) -> Result<Arc<Upstream>, Problem> {
        let missing =
            |why: &str| Problem("BackendNotFound", format!("Service {}/{} {why}", key.namespace(), key.name()));
        self.out.references.services.insert(key.clone());
        let service = service.ok_or_else(|| missing("does not exist"))?;
        if service.is_external_name() {
            return Err(missing("has type ExternalName, which is not allowed here: use an EndpointSlice"));
        }
        let is_named = !wanted.name.is_empty();
        let is_wanted =
            |port: &&ServicePort| if is_named { port.name == wanted.name } else { port.port == wanted.number };
        let Some(port) = service.spec.ports.iter().filter(|port| port.protocol == "TCP").find(is_wanted) else {
            let port = if is_named { wanted.name.clone() } else { wanted.number.to_string() };
            return Err(missing(&format!("has no TCP port {port}")));
        };
        let protocol = protocol.unwrap_or(app_protocol(port));
        let id = (key, port.port, protocol);
        if let Some(known) = self.upstreams.get(&id) {
            return Ok(known.clone());
        }
        let (namespace, name) = (id.0.namespace(), id.0.name());
        let endpoints = endpoints(&self.inputs.services.slices_of_service(namespace, name), &port.name);
        let (service, sequence) = (name.into(), self.sequence());
        let upstream = Arc::new(Upstream { service, endpoints, external: None, protocol, tls: None, sequence });
        self.upstreams.insert(id, upstream.clone());
        Ok(upstream)
    }
}

pub fn app_protocol(port: &ServicePort) -> Protocol {
    match port.app_protocol.as_deref() {
        Some("kubernetes.io/h2c" | "grpc") => Protocol::H2c,
        Some("kubernetes.io/wss" | "https") => Protocol::Https,
        _ => Protocol::Http,
    }
}

/// The text in a value of a Secret.
pub fn decode(value: &Tree) -> Option<String> {
    let bytes = BASE64_STANDARD.decode(value.as_str()?).ok()?;
    Some(String::from_utf8_lossy(&text::to_utf8(&bytes)).into_owned())
}

/// The ready endpoints or, if there are none, those that still serve while they terminate.
fn endpoints(slices: &[ObjectView<EndpointSlice>], port_name: &str) -> Vec<SocketAddr> {
    let (mut ready, mut serving) = (Vec::new(), Vec::new());
    // The API rejects loopback and link-local addresses only in slices of IP addresses.
    for slice in slices.iter().filter(|slice| slice.address_type != "FQDN") {
        let port = slice.ports.iter().find(|port| port.name.as_deref().unwrap_or_default() == port_name);
        let Some(port) = port.and_then(|port| port.port) else { continue };
        for endpoint in &slice.endpoints {
            let address = endpoint.addresses.first().and_then(|ip| Some(SocketAddr::new(ip.parse().ok()?, port)));
            match (endpoint.conditions.ready, endpoint.conditions.serving) {
                (None | Some(true), _) => ready.extend(address),
                (_, Some(true)) => serving.extend(address),
                _ => (),
            }
        }
    }
    let mut usable = if ready.is_empty() { serving } else { ready };
    usable.sort_unstable();
    usable.dedup();
    usable
}

fn read_authority(kind: &Kind, object: &ObjectRef) -> Option<Arc<str>> {
    let tree = object.tree();
    // The second name is Traefik's.
    let entry = |field| tree.get(field).and_then(|data| data.get("ca.crt").or(data.get("tls.ca")));
    let pem = match entry("data") {
        Some(plain) if *kind == CONFIG_MAP => plain.as_str().map(|pem| pem.replace('\u{feff}', "")),
        encoded => encoded.or(entry("binaryData")).and_then(decode),
    };
    pem.filter(|pem| !tls::Roots::readable(pem).is_empty()).map(Arc::from)
}

fn read_certificate(secret: &ObjectRef) -> Result<Certificate, String> {
    let tree = secret.tree();
    let pem =
        |key: &str| tree.get("data").and_then(|data| decode(data.get(key)?)).ok_or_else(|| format!("{key} is missing"));
    let identity = Identity { certificate: pem("tls.crt")?, key: pem("tls.key")? };
    let chain = tls::certificates(&identity.certificate).unwrap_or_default();
    let leaf = chain.first().and_then(|der| x509::certificate_info(der)).ok_or("tls.crt is not a PEM certificate")?;
    let served = DynamicCertificate::new(identity)
        .map_err(|error| format!("tls.key cannot be used with tls.crt: {}", ErrorChain(&error)))?;
    let names = if leaf.sans.is_empty() { vec![leaf.common_name] } else { leaf.sans };
    if names.len() > CERTIFICATE_NAMES_MAX {
        return Err(format!("tls.crt has more than {CERTIFICATE_NAMES_MAX} names"));
    }
    Ok(Certificate { served, names: names.iter().map(|name| name.to_ascii_lowercase()).collect() })
}
