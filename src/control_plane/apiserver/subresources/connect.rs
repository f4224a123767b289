//! Proxied subresources: logs, exec, attach and port-forward to the pod's kubelet, and `proxy` of nodes, pods and
//! services.
//!
//! Responses are relayed unchanged, except for links in proxied pages ([`html`]); streams cannot be redirected. After
//! `101 Switching Protocols`, bytes are copied both ways without interpreting WebSocket or SPDY.

mod admit;
mod create;
mod html;
mod location;
mod messages;
pub(crate) mod relay;

use axum::body::Body;
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{HeaderMap, Method, Request, Uri};
use hyper::client::conn::http1::SendRequest;
use std::io;
use std::sync::Arc;

use crate::answer::{Answer, moved, read_body_up_to};
use crate::context::RequestContext;
pub use crate::dialer::{BoxWire, Dialer, Wire};
use crate::pipeline::Api;
use skiff_object::{Reason, Status};
use skiff_resources::Resource;
use skiff_transport::{http1, websocket};

pub(crate) use location::Location;

/// The proxied subresources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connect {
    Log,
    Exec,
    Attach,
    PortForward,
    NodeProxy,
    PodProxy,
    ServiceProxy,
}

const CONNECTS: &[(&str, &str, Connect)] = &[
    ("pods", "log", Connect::Log),
    ("pods", "exec", Connect::Exec),
    ("pods", "attach", Connect::Attach),
    ("pods", "portforward", Connect::PortForward),
    ("nodes", "proxy", Connect::NodeProxy),
    ("pods", "proxy", Connect::PodProxy),
    ("services", "proxy", Connect::ServiceProxy),
];

pub(crate) fn connect_of(resource: &Resource, name: &str) -> Option<Connect> {
    let of = CONNECTS.iter().find(|(of, sub, _)| *of == resource.name.as_str() && *sub == name);
    of.map(|(.., connect)| *connect)
}

impl Connect {
    pub(crate) fn is_proxy(self) -> bool {
        matches!(self, Self::NodeProxy | Self::PodProxy | Self::ServiceProxy)
    }
}

/// Maximum size of a kubelet response that this server reads itself.
const KUBELET_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Hop-by-hop headers.
const HOP_BY_HOP: &[&str] =
    &["keep-alive", "proxy-authenticate", "proxy-authorization", "te", "trailer", "transfer-encoding"];

/// Proxies the request to its backend.
pub async fn serve(
    api: &Arc<Api>,
    connect: Connect,
    mut context: RequestContext,
    body: Body,
) -> Result<Answer, Status> {
    let upgrade = context.take_upgrade();
    let seat = context.take_seat();
    let context = &context;
    create::check(api, connect, context).await?;
    let line = admit::admit(api, connect, context).await?;
    let Some(location) = location::find(api, connect, &line)? else {
        return Ok(crate::answer::text(204, ""));
    };
    let wants_upgrade = upgrade.is_some() && context.headers.contains_key(header::UPGRADE);
    if connect.is_proxy()
        && !wants_upgrade
        && let Some(redirect) = location::to_folder(context)
    {
        return Ok(moved(&redirect));
    }
    let wire = location.dial(api.dialer.as_ref()).await.map_err(|error| unreachable(connect, &location, &error))?;
    // Only logs are framed as WebSocket messages here.
    let is_upgrade = wants_upgrade && connect != Connect::Log;
    let request = outgoing(&location, context, body, is_upgrade)?;
    let failed = |error: hyper::Error| unreachable(connect, &location, &io::Error::other(error));
    let mut sender = http1::client(&api.scope, wire).await.map_err(failed)?;
    let response = sender.send_request(request).await.map_err(failed)?;
    if response.status() == http::StatusCode::SWITCHING_PROTOCOLS {
        return relay::join(api, response, upgrade, seat);
    }
    // The client would repeat its request elsewhere with its credentials: an exec, for example, in another pod. Only
    // the pages of a proxy have a reason to redirect.
    let may_redirect = connect.is_proxy() && !context.headers.contains_key(header::UPGRADE);
    if !may_redirect && relay::is_redirect(&response) {
        return Err(Status::internal(relay::REDIRECT_REFUSED));
    }
    if let Some(client) = upgrade.filter(|_| connect == Connect::Log && websocket::is_upgrade(&context.headers))
        && response.status() == http::StatusCode::OK
    {
        return messages::send(api, &context.headers, response, client, seat);
    }
    let place = connect.is_proxy().then(|| relay::place(context, &location));
    Ok(relay::pass(response, place, seat))
}

/// Connects to the kubelet of a node. Returns the sender of requests, and the value of their `Host` header.
pub async fn open_kubelet(api: &Api, node: &str) -> Result<(SendRequest<Body>, String), Status> {
    let location = location::at_node(api, node, "/")?;
    let wire = location.dial(api.dialer.as_ref()).await.map_err(|error| kubelet_outage(error.to_string()))?;
    let sender = http1::client(&api.scope, wire).await.map_err(|error| kubelet_outage(error.to_string()))?;
    Ok((sender, location.authority()))
}

fn kubelet_outage(error: String) -> Status {
    Status::new(Reason::ServiceUnavailable, format!("cannot reach the kubelet: {error}"))
}

/// Sends a request of this server itself to a kubelet, with a JSON body, and returns the response's body. A status other
/// than 2xx is an error.
pub async fn ask_kubelet(api: &Api, node: &str, method: Method, path: &str, body: Bytes) -> Result<Bytes, Status> {
    let (mut sender, host) = open_kubelet(api, node).await?;
    let request = Request::builder().method(method).uri(path).header(header::HOST, host);
    let request = request.header(header::CONTENT_TYPE, "application/json").body(Body::from(body));
    let request = request.map_err(|error| Status::bad_request(error.to_string()))?;
    let response = sender.send_request(request).await.map_err(|error| kubelet_outage(error.to_string()))?;
    let code = response.status();
    // An answer that breaks off is an outage. Callers take a bad request for one that the kubelet does not know.
    let body = read_body_up_to(Body::new(response.into_body()), KUBELET_BYTES_MAX).await;
    let body =
        body.map_err(|status| if status.is(Reason::BadRequest) { kubelet_outage(status.message) } else { status })?;
    if code.is_success() { Ok(body) } else { Err(Status::from_wire(code.as_u16(), &body)) }
}

/// Builds the request to the backend.
fn outgoing(location: &Location, context: &RequestContext, body: Body, upgrade: bool) -> Result<Request<Body>, Status> {
    let uri: Uri = location.path.parse().map_err(|error| Status::bad_request(format!("bad path: {error}")))?;
    let mut request = Request::new(body);
    *request.method_mut() = context.method.clone();
    *request.uri_mut() = uri;
    let mut headers = context.headers.clone();
    strip(&mut headers, upgrade);
    if let Ok(host) = HeaderValue::from_str(&location.authority()) {
        headers.insert(header::HOST, host);
    }
    let forwarded = context.peer.address.ip().to_string();
    if let Ok(value) = HeaderValue::from_str(&forwarded) {
        headers.append("x-forwarded-for", value);
    }
    *request.headers_mut() = headers;
    Ok(request)
}

/// Removes hop-by-hop headers, except those that an upgrade needs.
pub(crate) fn strip(headers: &mut HeaderMap, upgrade: bool) {
    for name in HOP_BY_HOP {
        headers.remove(*name);
    }
    if !upgrade {
        headers.remove(header::CONNECTION);
        headers.remove(header::UPGRADE);
    }
}

fn unreachable(connect: Connect, location: &Location, error: &io::Error) -> Status {
    if connect.is_proxy() {
        let message = format!("error trying to reach service: dial tcp {}: {error}", location.authority());
        return Status::new(Reason::ServiceUnavailable, message);
    }
    Status::internal(format!("error dialing backend: dial tcp {}: {error}", location.authority()))
}

#[cfg(test)]
mod tests;
