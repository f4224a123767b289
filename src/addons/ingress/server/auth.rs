//! Authenticates requests: against a password file, or by asking another service.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::{AUTHORIZATION, CONTENT_LENGTH, EXPECT, HOST, LOCATION, SET_COOKIE, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Request, StatusCode, Uri};
use http_body_util::{Either, Full};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::super::auth::{Auth, BasicAuth, ExternalAuth};
use super::super::rule::{HeaderEdit, Policy};
use super::super::template::Values;
use super::super::trust::{Fingerprint, fingerprint};
use super::super::{htpasswd, path};
use super::body::{RequestBody, Timeouts};
use super::filters::Effects;
use super::forward::{self, ForwardError};
use super::headers::{self, Origin};
use super::report::RequestRecord;
use skiff_base::escape::escape;
use skiff_base::expiring::Expiring;
use skiff_base::service::compute;
use skiff_base::turns::Turns;
use skiff_transport::listener::Source;

const VERIFIED_MAX: usize = 1024;
const VERIFIED_TTL: Duration = Duration::from_secs(300);
/// How long a request waits for its turn to have a password hashed.
const HASH_QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// A pending authentication, with the URL as it was before rewrites.
pub struct Check {
    auth: Arc<Auth>,
    origin: Origin,
    authority: String,
    uri: Uri,
}

/// Verifies passwords in turns, and remembers correct ones.
pub struct Passwords {
    /// One at a time for each client of a namespace, so that a guesser is ahead of its users only once.
    clients: Turns,
    /// A namespace chooses the cost of its hashes, and must not delay the others with it.
    namespaces: Turns,
    verified: Mutex<Expiring<Fingerprint, ()>>,
    started: Instant,
}

/// Runs the pending checks. Fails with the status of the response.
pub async fn run(head: &mut Parts, record: &RequestRecord, effects: &mut Effects) -> Result<(), StatusCode> {
    // Backends do not get the password, and a request can have to pass several checks of it.
    let mut authorization = None;
    for check in &effects.checks {
        match &*check.auth {
            Auth::Basic(basic) => {
                authorization = authorization.or_else(|| head.headers.remove(AUTHORIZATION));
                if !record
                    .connection
                    .server
                    .passwords
                    .accept(basic, authorization.as_ref(), check.origin.client)
                    .await?
                {
                    effects.response_edits.push(HeaderEdit::Set(WWW_AUTHENTICATE, basic.challenge.clone()));
                    return Err(StatusCode::UNAUTHORIZED);
                }
            }
            Auth::External(external) => check.ask(external, head, record, &mut effects.response_edits).await?,
        }
    }
    Ok(())
}

impl Check {
    pub fn new(auth: Arc<Auth>, origin: &Origin, head: &Parts) -> Self {
        let authority = origin.values(head, &head.uri).authority.to_owned();
        Self { auth, origin: origin.clone(), authority, uri: head.uri.clone() }
    }

    async fn ask(
        &self,
        auth: &ExternalAuth,
        head: &mut Parts,
        record: &RequestRecord,
        edits: &mut Vec<HeaderEdit>,
    ) -> Result<(), StatusCode> {
        // Backends trust these headers, and many treat `_` and `-` alike.
        let spelling = |name: &HeaderName| name.as_str().replace('_', "-");
        let reserved: Vec<String> = auth.response_headers.iter().map(spelling).collect();
        let mut request = self.request(auth, head).map_err(|_| StatusCode::BAD_REQUEST)?;
        headers::remove_if(&mut head.headers, |name| reserved.contains(&spelling(name)));
        let failed = |error: ForwardError| {
            record.failed(&auth.upstream, &error);
            StatusCode::INTERNAL_SERVER_ERROR
        };
        let (pool, policy) = (&record.connection.server.pool, Policy::default());
        let response = forward::send(pool, &auth.upstream, &policy, Timeouts::start(&policy), &mut request)
            .await
            .map_err(failed)?;
        let values = |name: &HeaderName| response.headers().get_all(name).into_iter().cloned();
        edits.extend(values(&SET_COOKIE).map(|cookie| HeaderEdit::Add(SET_COOKIE, cookie)));
        match response.status() {
            status if status.is_success() => {
                for name in auth.response_headers.iter() {
                    head.headers.extend(values(name).map(|value| (name.clone(), value)));
                }
                Ok(())
            }
            StatusCode::UNAUTHORIZED => {
                if let Some(url) = self.sign_in_url(auth, head) {
                    edits.push(HeaderEdit::Set(LOCATION, url));
                    return Err(StatusCode::FOUND);
                }
                edits.extend(values(&WWW_AUTHENTICATE).map(|value| HeaderEdit::Add(WWW_AUTHENTICATE, value)));
                Err(StatusCode::UNAUTHORIZED)
            }
            StatusCode::FORBIDDEN => Err(StatusCode::FORBIDDEN),
            _ => Err(failed(ForwardError::Unexpected("the status for auth-url is not 2xx, 401 or 403"))),
        }
    }

    fn request(&self, auth: &ExternalAuth, head: &Parts) -> http::Result<Request<RequestBody>> {
        let mut copied = head.headers.clone();
        headers::remove_hop_by_hop(&mut copied);
        headers::remove_if(&mut copied, |name| name == CONTENT_LENGTH || name == EXPECT);
        copied.insert(HOST, auth.authority.clone());
        let values = self.values(head);
        for (name, value) in [
            ("x-original-url", original_url(&values).as_str()),
            ("x-original-uri", values.target),
            ("x-original-method", head.method.as_str()),
            ("x-auth-request-redirect", values.target),
        ] {
            copied.insert(name, value.as_bytes().try_into()?);
        }
        let builder = Request::builder().method(&auth.method).uri(auth.target.expand(&values));
        let mut request = builder.body(Either::Left(Full::default()))?;
        *request.headers_mut() = copied;
        Ok(request)
    }

    fn sign_in_url(&self, auth: &ExternalAuth, head: &Parts) -> Option<HeaderValue> {
        let values = self.values(head);
        let mut url = auth.sign_in.as_ref()?.expand(&values);
        let query = url.split_once('?').map(|(_, query)| query);
        if query.and_then(|query| path::query_value(query, &auth.return_parameter)).is_none() {
            let separator = if query.is_some() { "&" } else { "?" };
            url.extend([separator, &*auth.return_parameter, "=", &escape(&original_url(&values))]);
        }
        url.into_bytes().try_into().ok()
    }

    fn values<'a>(&'a self, head: &'a Parts) -> Values<'a> {
        let path = self.uri.path();
        let query = self.uri.query().unwrap_or_default();
        Values { authority: &self.authority, path, query, ..self.origin.values(head, &self.uri) }
    }
}

fn original_url(values: &Values<'_>) -> String {
    format!("{}://{}{}", values.scheme(), values.authority, values.target)
}

impl Default for Passwords {
    fn default() -> Self {
        Self {
            clients: Turns::new(super::CONNECTIONS_MAX, 1),
            namespaces: compute::turns(),
            verified: Mutex::new(Expiring::new(VERIFIED_MAX)),
            started: Instant::now(),
        }
    }
}

impl Passwords {
    pub async fn accept(
        &self,
        auth: &BasicAuth,
        authorization: Option<&HeaderValue>,
        client: IpAddr,
    ) -> Result<bool, StatusCode> {
        let Some((hash, password)) = authorization.and_then(|value| credentials(auth, value)) else { return Ok(false) };
        let id = fingerprint([hash.as_bytes(), &password]);
        let verified = || self.verified.lock();
        let is_known = || verified().get(&id, self.started.elapsed()).is_some();
        if is_known() {
            return Ok(true);
        }

        let client = format!("{} {}", auth.namespace, Source::address(client));
        let turns = async { (self.clients.take(&client).await, self.namespaces.take(&auth.namespace).await) };
        let turn = tokio::time::timeout(HASH_QUEUE_TIMEOUT, turns).await;
        let turn = turn.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
        if is_known() {
            return Ok(true);
        }
        // The thread keeps the turn, also if the client leaves.
        let (is_correct, _turn) = compute::run(move || (htpasswd::verify(&hash, &password), turn)).await;
        if is_correct {
            let now = self.started.elapsed();
            verified().put(id, (), now + VERIFIED_TTL, now);
        }
        Ok(is_correct)
    }
}

/// The stored hash of the request's user, and the password that it sent.
fn credentials(auth: &BasicAuth, authorization: &HeaderValue) -> Option<(String, Vec<u8>)> {
    let (user, password) = user_and_password(authorization)?;
    Some((auth.users.get(&user)?.clone(), password))
}

pub fn user_and_password(authorization: &HeaderValue) -> Option<(String, Vec<u8>)> {
    let value = authorization.to_str().ok()?;
    let (_, encoded) = value.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let mut parts = decoded.splitn(2, |byte| *byte == b':');
    Some((str::from_utf8(parts.next()?).ok()?.to_owned(), parts.next()?.to_vec()))
}
