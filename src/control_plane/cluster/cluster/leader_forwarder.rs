//! Forwards requests to the leader, with the identity of the user who made them.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use http_body_util::Full;

use super::PeerClient;
use super::peer_client::PROXY;
use skiff_apiserver::aggregate::remote::set_user_headers;
use skiff_apiserver::leader_forwarder::{HANDED_OVER, LeaderForwarder, NoAnswer, Request, is_not_leader};
use skiff_client::WatchStream;
use skiff_client::remote::request::Wire;
use skiff_client::remote::{events_in, reply};
use skiff_object::{Answer, Call, Reason, Status, User};
use skiff_store::{Health, Role, Store};

const TIMEOUT: Duration = Duration::from_secs(60);

pub struct RemoteLeader {
    pub peer_client: PeerClient,
    pub store: Store,
}

impl RemoteLeader {
    /// Sends a call of an in-process client to the leader.
    pub async fn call(&self, call: &Call) -> Result<Answer, NoAnswer> {
        let wire = Wire::of(call).map_err(NoAnswer::Lost)?;
        let mut headers = HeaderMap::new();
        headers.insert(header::ACCEPT, HeaderValue::from_static("application/json"));
        if !wire.content_type.is_empty() {
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(wire.content_type));
        }
        if let Ok(agent) = HeaderValue::from_bytes(call.user_agent.as_bytes()) {
            headers.insert(header::USER_AGENT, agent);
        }
        let uri = wire.path.parse().map_err(|error| NoAnswer::Lost(Status::internal(error)))?;
        let request = Request { method: wire.method, uri, headers, body: wire.body };
        let (code, headers, bytes) = self.ask(&call.user, &request).await?;
        if !code.is_success() {
            return Err(NoAnswer::Lost(Status::from_wire(code.as_u16(), &bytes)));
        }
        let warnings = headers.get_all(header::WARNING).iter().filter_map(reply::warning).collect();
        let reply = reply::read(call, code == StatusCode::CREATED, bytes).map_err(NoAnswer::Lost)?;
        Ok(Answer { reply, warnings })
    }

    /// Starts a watch of an in-process client at the leader.
    pub async fn watch(&self, call: &Call) -> Result<WatchStream, Status> {
        let address =
            self.address().ok_or_else(|| Status::new(Reason::ServiceUnavailable, "no server is the leader"))?;
        let mut request = http::Request::get(Wire::of(call)?.path).header(header::ACCEPT, "application/json");
        if let Some(headers) = request.headers_mut() {
            set_user_headers(headers, &call.user);
        }
        let request = request.body(Full::default()).map_err(Status::internal)?;

        let events = async { events_in(self.peer_client.open_watch(&address, request).await?, call).await };
        events.await.unwrap_or_else(|failure| Err(failure.status))
    }

    /// Address of the leader, if it is another server.
    fn address(&self) -> Option<String> {
        match *self.store.role().borrow() {
            Role::Follower { leader: Some(id), .. } if id != self.store.id() => {
                self.peer_client.directory().address(id)
            }
            _ => None,
        }
    }
}

impl LeaderForwarder for RemoteLeader {
    fn describe(&self, id: u64) -> String {
        let member = self.peer_client.directory().stored(id);
        member.map_or_else(|| format!("member {id:016x}"), |member| format!("{} ({})", member.name, member.address))
    }

    fn ask<'a>(
        &'a self,
        user: &'a User,
        request: &'a Request,
    ) -> BoxFuture<'a, Result<(StatusCode, HeaderMap, Bytes), NoAnswer>> {
        Box::pin(async move {
            let untouched = |why: &str| NoAnswer::Untouched(Status::new(Reason::ServiceUnavailable, why));
            let Some(address) = self.address() else {
                return Err(match &*self.store.health().borrow() {
                    Health::Unreachable { reason } => untouched(reason),
                    _ if self.store.is_external() => untouched("no server is the leader yet"),
                    _ => untouched("no leader: a majority of the voting servers has to be running"),
                });
            };
            let path = request.uri.path_and_query().map_or("/", |path| path.as_str());
            let mut wire = http::Request::builder().method(&request.method).uri(path);
            if let Some(headers) = wire.headers_mut() {
                headers.extend(request.headers.clone());
                set_user_headers(headers, user);
                headers.insert(HeaderName::from_static(HANDED_OVER), HeaderValue::from_static("1"));
            }
            let wire = wire.body(Full::new(request.body.clone())).map_err(|error| untouched(&error.to_string()))?;
            match self.peer_client.send(PROXY, &address, wire, TIMEOUT).await {
                Ok((code, _, bytes))
                    if code == StatusCode::SERVICE_UNAVAILABLE
                        && is_not_leader(&Status::from_wire(code.as_u16(), &bytes)) =>
                {
                    Err(untouched("the server that was the leader has been deposed"))
                }
                Ok(answer) => Ok(answer),
                Err(failure) if failure.was_sent => Err(NoAnswer::Lost(failure.status)),
                Err(failure) => Err(NoAnswer::Untouched(failure.status)),
            }
        })
    }
}
