//! Resolves the backend of a proxied subresource: a kubelet, or the address of a pod, node or service.

use std::fmt::Write as _;
use std::io;
use std::net::IpAddr;

use super::{BoxWire, Connect, Dialer};
use crate::context::RequestContext;
use crate::pipeline::Api;
use crate::request::RequestLine;
use skiff_base::address;
use skiff_base::escape::encode;
use skiff_object::tree::{Tree, TreePath};
use skiff_object::view::Node;
use skiff_object::{GroupResource, Key, ObjectRef, Reason, Status, Target};
use skiff_store::{KeyRange, State};

/// The destination on a node.
#[derive(Debug, PartialEq, Eq)]
pub enum NodePart {
    Kubelet(String),
    /// An address, with its node's name if known.
    Address(String),
}

impl From<&str> for NodePart {
    /// A node's name alone means its kubelet.
    fn from(node: &str) -> Self {
        Self::Kubelet(node.to_owned())
    }
}

/// A backend and the path to request.
#[derive(Debug, PartialEq, Eq)]
pub struct Location {
    pub node: NodePart,
    pub host: String,
    pub port: u16,
    pub tls: bool,
    pub path: String,
}

impl Location {
    pub async fn dial(&self, dialer: &dyn Dialer) -> io::Result<BoxWire> {
        match &self.node {
            NodePart::Kubelet(node) => dialer.kubelet(node, &self.host, self.port).await,
            NodePart::Address(node) => dialer.address(node, &self.host, self.port, self.tls).await,
        }
    }

    pub fn authority(&self) -> String {
        address::join_host_port(&self.host, self.port)
    }
}

const KUBELET_PORT: i32 = 10_250;

/// Resolves the backend. Returns `None` if there is no content yet.
pub fn find(api: &Api, connect: Connect, line: &RequestLine) -> Result<Option<Location>, Status> {
    let target = line.target.clone().unwrap_or_default();
    match connect {
        Connect::NodeProxy => node_proxy(api, line, &target).map(Some),
        Connect::PodProxy => pod_proxy(api, line, &target).map(Some),
        Connect::ServiceProxy => service_proxy(api, line, &target).map(Some),
        Connect::Log | Connect::Exec | Connect::Attach | Connect::PortForward => {
            let pod = get(api, "pods", &target.namespace, &target.name)?;
            at_kubelet(api, connect, line, &target, &pod.tree())
        }
    }
}

fn get(api: &Api, resource: &str, namespace: &str, name: &str) -> Result<ObjectRef, Status> {
    let found = api.state().get(&Key::of(resource, namespace, name)).cloned();
    found.ok_or_else(|| Status::not_found(&GroupResource::new("", resource), name))
}

fn at_kubelet(
    api: &Api,
    connect: Connect,
    line: &RequestLine,
    target: &Target,
    pod: &Tree,
) -> Result<Option<Location>, Status> {
    let node = pod.text("spec.nodeName");
    let (namespace, name) = (&target.namespace, &target.name);
    let mut query = Query::default();
    let path = match connect {
        Connect::PortForward => {
            for (key, value) in line.query.iter().filter(|(key, _)| key == "ports") {
                let _ = key;
                value.split(',').for_each(|port| query.add("port", port));
            }
            format!("/portForward/{namespace}/{name}")
        }
        _ => {
            let container = container_of(pod, name, line.param("container").unwrap_or_default())?;
            match connect {
                Connect::Log => {
                    log_query(line, &mut query)?;
                    format!("/containerLogs/{namespace}/{name}/{container}")
                }
                _ => {
                    stream_query(line, connect, &mut query)?;
                    let verb = if connect == Connect::Exec { "exec" } else { "attach" };
                    format!("/{verb}/{namespace}/{name}/{container}")
                }
            }
        }
    };
    if node.is_empty() {
        return match connect {
            Connect::Log => Ok(None),
            _ => Err(Status::bad_request(format!("pod {name} does not have a host assigned"))),
        };
    }
    let (host, port) = kubelet_address(api, node)?;
    Ok(Some(Location { node: node.into(), host, port, tls: true, path: query.behind(&path) }))
}

/// The target container: the requested one, the only one, or the annotated default.
fn container_of(pod: &Tree, name: &str, asked: &str) -> Result<String, Status> {
    let names = |list: &str| -> Vec<String> {
        pod.items(list).iter().map(|container| container.text("name").to_owned()).collect()
    };
    let (regular, init) = (names("spec.containers"), names("spec.initContainers"));
    let debug = names("spec.ephemeralContainers");
    if !asked.is_empty() {
        let known = regular.iter().chain(&init).chain(&debug).any(|name| name == asked);
        return match known {
            true => Ok(asked.to_owned()),
            false => Err(Status::bad_request(format!("container {asked} is not valid for pod {name}"))),
        };
    }
    let marked = pod.at("metadata.annotations").and_then(|all| all.get("kubectl.kubernetes.io/default-container"));
    if let Some(marked) = marked.and_then(Tree::as_str).filter(|marked| regular.iter().any(|name| name == marked)) {
        return Ok(marked.to_owned());
    }
    if let [only] = regular.as_slice() {
        return Ok(only.clone());
    }
    let mut message =
        format!("a container name must be specified for pod {name}, choose one of: [{}]", regular.join(" "));
    if !init.is_empty() {
        let _ = write!(message, " or one of the init containers: [{}]", init.join(" "));
    }
    Err(Status::bad_request(message))
}

fn log_query(line: &RequestLine, query: &mut Query) -> Result<(), Status> {
    const FLAGS: &[&str] = &["follow", "previous", "timestamps"];
    const NUMBERS: &[&str] = &["limitBytes", "sinceSeconds", "tailLines"];
    const TEXTS: &[&str] = &["sinceTime", "stream"];
    for name in FLAGS.iter().filter(|name| line.flag(name)) {
        query.add(name, "true");
    }
    for name in NUMBERS {
        let Some(value) = line.param(name).filter(|value| !value.is_empty()) else { continue };
        let number: i64 = value
            .parse()
            .map_err(|_| Status::bad_request(format!("strconv.ParseInt: parsing {value:?}: invalid syntax")))?;
        let least = i64::from(*name != "tailLines");
        if number < least {
            let mut errors = skiff_object::FieldErrors::default();
            let why = if least == 0 { "must be greater than or equal to 0" } else { "must be greater than 0" };
            errors.invalid(*name, number, why);
            return Err(errors.into_status(&skiff_object::Gvk::fixed("", "v1", "PodLogOptions"), &target_name(line)));
        }
        query.add(name, value);
    }
    for name in TEXTS {
        if let Some(value) = line.param(name).filter(|value| !value.is_empty()) {
            query.add(name, value);
        }
    }
    Ok(())
}

fn target_name(line: &RequestLine) -> String {
    line.target.as_ref().map(|target| target.name.clone()).unwrap_or_default()
}

/// Streams and command of an exec or attach, under the names that kubelets use.
fn stream_query(line: &RequestLine, connect: Connect, query: &mut Query) -> Result<(), Status> {
    const STREAMS: &[(&str, &str, bool)] =
        &[("stdin", "input", false), ("stdout", "output", true), ("stderr", "error", true), ("tty", "tty", false)];
    let mut any = false;
    for (name, kubelet, default) in STREAMS {
        // Upstream applies no defaults to exec options: unrequested streams are off.
        let _ = default;
        if line.flag(name) {
            any |= *name != "tty";
            query.add(kubelet, "1");
        }
    }
    if !any {
        return Err(Status::bad_request("you must specify at least one of stdin, stdout, stderr"));
    }
    if connect == Connect::Exec {
        let commands: Vec<&str> =
            line.query.iter().filter(|(key, _)| key == "command").map(|(_, value)| value.as_str()).collect();
        if commands.is_empty() {
            return Err(Status::bad_request("you must specify a command"));
        }
        commands.iter().for_each(|command| query.add("command", command));
    }
    Ok(())
}

/// `path` of a node's kubelet.
pub fn at_node(api: &Api, node: &str, path: &str) -> Result<Location, Status> {
    let (host, port) = kubelet_address(api, node)?;
    Ok(Location { node: node.into(), host, port, tls: true, path: path.into() })
}

/// Where a node's kubelet listens.
fn kubelet_address(api: &Api, node: &str) -> Result<(String, u16), Status> {
    let view = get(api, "nodes", "", node)?.view::<Node>();
    let port = match view.status.daemon_endpoints.kubelet_endpoint.port {
        0 => KUBELET_PORT,
        port => port,
    };
    let host = ["InternalIP", "ExternalIP", "Hostname"].iter().find_map(|kind| view.address(kind));
    let host = host.ok_or_else(|| {
        Status::internal(format!("no preferred addresses found; known addresses: [] (node {node:?})"))
    })?;
    Ok((host.to_owned(), port as u16))
}

fn node_proxy(api: &Api, line: &RequestLine, target: &Target) -> Result<Location, Status> {
    let (tls, name, port) = split_name(&target.name);
    let path = proxied_path(line);
    let (host, kubelet_port) = kubelet_address(api, &name)?;
    // A host that is not an IP is a name from the node's status, which only nodes and administrators write.
    if host.parse().is_ok_and(|address: IpAddr| !address::is_global_unicast(address)) {
        return Err(Status::bad_request("address not allowed"));
    }
    let port = if port.is_empty() { kubelet_port } else { port_number(&port)? };
    if port == kubelet_port {
        return Ok(Location { node: NodePart::Kubelet(name), host, port, tls: true, path });
    }
    Ok(Location { node: NodePart::Address(name), host, port, tls, path })
}

fn pod_proxy(api: &Api, line: &RequestLine, target: &Target) -> Result<Location, Status> {
    let (tls, name, port) = split_name(&target.name);
    let pod = get(api, "pods", &target.namespace, &name)?.tree();
    let ip = pod.text("status.podIP");
    // Write access to a pod's status must not give access to this server's loopback or to metadata services.
    if !ip.parse().is_ok_and(address::is_global_unicast) {
        return Err(Status::bad_request("address not allowed"));
    }
    let port = match port.as_str() {
        "" => first_port(&pod),
        port => port_number(port)?,
    };
    let node = NodePart::Address(pod.text("spec.nodeName").to_owned());
    Ok(Location { node, host: ip.into(), port, tls, path: proxied_path(line) })
}

fn first_port(pod: &Tree) -> u16 {
    let ports = pod.items("spec.containers").iter().flat_map(|container| container.items("ports"));
    let first = ports.filter(|port| matches!(port.text("protocol"), "" | "TCP")).find_map(|p| p.int("containerPort"));
    first.and_then(|port| u16::try_from(port).ok()).unwrap_or(80)
}

fn service_proxy(api: &Api, line: &RequestLine, target: &Target) -> Result<Location, Status> {
    let (tls, name, port) = split_name(&target.name);
    let service = get(api, "services", &target.namespace, &name)?.tree();
    let ports = service.items("spec.ports");
    let wanted = match port.as_str() {
        "" if ports.len() == 1 => Some(&ports[0]),
        "" => ports.iter().find(|port| port.text("name").is_empty()),
        port => {
            ports.iter().find(|one| one.text("name") == port || one.int("port").is_some_and(|n| n.to_string() == port))
        }
    };
    let unavailable = || {
        let message = format!("no endpoints available for service {name:?}");
        Status::new(Reason::ServiceUnavailable, message)
    };
    let wanted = wanted.ok_or_else(|| {
        Status::new(Reason::ServiceUnavailable, format!("no service port {port:?} found for service {name:?}"))
    })?;
    let slices = GroupResource::new("discovery.k8s.io", "endpointslices");
    let state = api.state();
    let mut backends: Vec<(String, String, u16)> = Vec::new();
    for slice in state.range(&KeyRange::namespace(&slices, &target.namespace)) {
        if slice.meta().label("kubernetes.io/service-name") != Some(name.as_str()) {
            continue;
        }
        let slice = slice.tree();
        let port = slice.items("ports").iter().find(|port| port.text("name") == wanted.text("name"));
        let Some(port) = port.and_then(|port| port.int("port")) else { continue };
        for endpoint in slice.items("endpoints") {
            if endpoint.flag("conditions.ready") != Some(false) {
                let addresses = endpoint.items("addresses").iter().filter_map(Tree::as_str);
                backends.extend(addresses.filter_map(|address| {
                    let node = node_of_pod(&state, endpoint, &target.namespace, address)?;
                    Some((node, address.to_owned(), port as u16))
                }));
            }
        }
    }
    if backends.is_empty() {
        return Err(unavailable());
    }
    let pick = (api.rand.next_u64() % backends.len() as u64) as usize;
    let (node, host, port) = backends.swap_remove(pick);
    Ok(Location { node: NodePart::Address(node), host, port, tls, path: proxied_path(line) })
}

/// The node of the namespace's pod that owns an endpoint's address. Users can write endpoints with other addresses,
/// which this server can reach and they cannot.
fn node_of_pod(state: &State, endpoint: &Tree, namespace: &str, address: &str) -> Option<String> {
    let text = |name: &str| endpoint.at("targetRef").map(|target| target.text(name)).unwrap_or_default();
    let pod = (text("namespace") == namespace).then(|| state.get(&Key::of("pods", namespace, text("name")))).flatten();
    let pod = pod?.tree();
    let is_its = pod.items("status.podIPs").iter().any(|ip| ip.text("ip") == address);
    is_its.then(|| pod.text("spec.nodeName").to_owned())
}

/// Parses `[https:]NAME[:PORT]`.
fn split_name(text: &str) -> (bool, String, String) {
    let parts: Vec<&str> = text.split(':').collect();
    match parts.as_slice() {
        [scheme @ ("http" | "https"), name, port] => (*scheme == "https", (*name).into(), (*port).into()),
        [name, port] => (false, (*name).into(), (*port).into()),
        _ => (false, text.into(), String::new()),
    }
}

fn port_number(text: &str) -> Result<u16, Status> {
    text.parse().map_err(|_| Status::bad_request(format!("invalid port {text:?}")))
}

/// The redirect for an empty proxy path: relative links need a trailing slash.
pub fn to_folder(context: &RequestContext) -> Option<String> {
    let is_read = matches!(context.method, http::Method::GET | http::Method::HEAD);
    let mut query = Query::default();
    context.line.query.iter().for_each(|(key, value)| query.add(key, value));
    let is_bare = is_read && context.line.rest.is_empty();
    is_bare.then(|| query.behind(&format!("{}/", encode(&context.line.path, "/:@!$&'()*+,;="))))
}

/// The path after `/proxy`, with the client's query.
fn proxied_path(line: &RequestLine) -> String {
    let mut query = Query::default();
    line.query.iter().for_each(|(key, value)| query.add(key, value));
    let rest = if line.rest.is_empty() { "/" } else { line.rest.as_str() };
    query.behind(&encode(rest, "/:@!$&'()*+,;="))
}

/// A query string builder.
#[derive(Default)]
struct Query(String);

impl Query {
    fn add(&mut self, name: &str, value: &str) {
        let and = if self.0.is_empty() { "" } else { "&" };
        let _ = write!(self.0, "{and}{}={}", encode(name, ""), encode(value, ""));
    }

    fn behind(self, path: &str) -> String {
        if self.0.is_empty() { path.to_owned() } else { format!("{path}?{}", self.0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn names_carry_scheme_and_port() {
        assert_eq!(split_name("web"), (false, "web".into(), String::new()));
        assert_eq!(split_name("web:http"), (false, "web".into(), "http".into()));
        assert_eq!(split_name("https:web:"), (true, "web".into(), String::new()));
        assert_eq!(encode("/a b/%", "/"), "/a%20b/%25");
    }

    #[test]
    fn a_multi_container_pod_requires_a_container_name() {
        let pod = json!({"spec": {"containers": [{"name": "a"}, {"name": "b"}], "initContainers": [{"name": "i"}]}});
        assert_eq!(container_of(&pod, "p", "i"), Ok("i".into()));
        assert_eq!(
            container_of(&pod, "p", "").unwrap_err().message,
            "a container name must be specified for pod p, choose one of: [a b] or one of the init containers: [i]"
        );
        assert_eq!(container_of(&pod, "p", "x").unwrap_err().message, "container x is not valid for pod p");
    }
}
