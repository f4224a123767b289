//! A blocking HTTP/1.1 client for the API server.
//!
//! `client::Client` is not used here: kubectl needs arbitrary paths, content negotiation, warnings and upgrades.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use http::{Response, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use super::args::Args;
use super::error::ApiError;
use super::kubeconfig::{SERVER_KUBECONFIG, Target};
use super::kuberc::Kuberc;
use super::output;
use super::prelude::*;
use skiff_base::service::Scope;
use skiff_object::schema::decode_untyped;
use skiff_object::time::go_duration;
use skiff_security::kubeconfig::{Kubeconfig, Stdin};
use skiff_transport::{Connector, Proxy, Route, Scheme, http1};

/// Limit for a response that is not streamed, for one watch event and for one input file.
pub const BODY_BYTES_MAX: usize = 512 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Attempts of a request that the server answers with `Retry-After`.
const ATTEMPTS_MAX: usize = 10;
/// Warnings that are remembered, so that each is printed once.
const WARNINGS_MAX: usize = 1000;

#[derive(Clone)]
pub struct Request {
    method: &'static str,
    path: String,
    query: Vec<(String, String)>,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
}

pub struct Api {
    pub runtime: Runtime,
    /// Limit for each request, including its response.
    pub timeout: Duration,
    server: Uri,
    kubeconfig: Kubeconfig,
    stdin: Stdin,
    connector: Connector,
    verbosity: i64,
    scope: Scope,
    idle: RefCell<Option<SendRequest<Full<Bytes>>>>,
    warnings: RefCell<BTreeSet<String>>,
}

impl Request {
    pub fn new(method: &'static str, path: &str) -> Self {
        Self {
            method,
            path: path.into(),
            query: Vec::new(),
            headers: vec![("accept", "application/json, */*".into())],
            body: Bytes::new(),
        }
    }

    pub fn get(path: &str) -> Self {
        Self::new("GET", path)
    }

    pub fn post(path: &str, body: &Tree) -> Self {
        Self::new("POST", path).json(body)
    }

    /// Adds a query parameter, unless the value is empty.
    pub(crate) fn query(self, name: &str, value: &str) -> Self {
        if value.is_empty() { self } else { self.parameter(name, value) }
    }

    /// Parameters are sorted by name, as Go sends them.
    pub(crate) fn parameter(mut self, name: &str, value: &str) -> Self {
        let at = self.query.partition_point(|(other, _)| other.as_str() <= name);
        self.query.insert(at, (name.into(), escape(value)));
        self
    }

    pub fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.retain(|(other, _)| *other != name);
        self.headers.push((name, value.into()));
        self
    }

    pub fn body(self, body: Vec<u8>) -> Self {
        Self { body: body.into(), ..self }
    }

    pub fn json(self, body: &Tree) -> Self {
        self.body(body.json().into_bytes()).header("content-type", "application/json")
    }
}

impl Api {
    pub fn new(target: &Target, args: &Args) -> Result<Self> {
        let url = target.cluster.text("server");
        ensure!(
            !url.is_empty(),
            "no server is configured: no current context in --kubeconfig, $KUBECONFIG, ~/.kube/config or {SERVER_KUBECONFIG}"
        );
        let server: Uri = url.parse().with_context(|| format!("invalid server URL {url:?}"))?;
        let limit = or(args.text("request-timeout"), "0");
        let nanos = go_duration(limit).or_else(|_| go_duration(&format!("{limit}s")));
        let nanos = nanos.map_err(|_| anyhow!("Invalid timeout value {limit:?}: expected a duration such as 30s"))?;

        ensure!(
            !target.user.has("auth-provider"),
            "auth-provider in the kubeconfig is not supported: use an exec plugin"
        );
        let kubeconfig = Kubeconfig::of(&target.cluster, &target.user)?;
        if let Some(plugin) = kubeconfig.plugin() {
            Kuberc::load(args)?.check_plugin(plugin)?;
        }
        let reads_stdin = args.list("filename").contains(&"-") || args.words.iter().any(|word| word == "-");
        let stdin =
            if reads_stdin { Stdin::Unavailable("used by stdin resource manifest reader") } else { Stdin::Free };

        // As in the stock kubectl, a proxy is used for private addresses too, and there is no way around it.
        let mut connector = kubeconfig.login(stdin)?.connector(Route::Direct)?;
        let scheme = if connector.tls.is_some() { Scheme::Https } else { Scheme::Http };
        if let Route::Direct = connector.route
            && let Some(proxy) = Proxy::from_environment(scheme, &connector.host, connector.port)
        {
            connector.route = Route::Through(proxy?);
        }
        Ok(Self {
            runtime: tokio::runtime::Builder::new_current_thread().enable_all().build()?,
            timeout: if nanos > 0 { Duration::from_nanos(nanos as u64) } else { Duration::MAX },
            server,
            kubeconfig,
            stdin,
            connector,
            verbosity: args.int("v").unwrap_or(0),
            scope: Scope::root("kubectl"),
            idle: RefCell::default(),
            warnings: RefCell::default(),
        })
    }

    pub fn json(&self, request: &Request) -> Result<Tree> {
        let body = self.run(async { collect(self.open(request).await?).await })?;
        Ok(decode_untyped(&body).context("the server's response is not JSON")?.tree)
    }

    /// Copies the response to standard output as it arrives.
    pub fn print(&self, request: &Request) -> Result<()> {
        self.run(async {
            let mut body = self.open(request).await?.into_body();
            while let Some(data) = next_chunk(&mut body).await? {
                output::write(data);
            }
            Ok(())
        })
    }

    /// Runs requests within `--request-timeout`.
    pub fn run<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        self.runtime.block_on(async { timeout(self.timeout, work).await.context("the request timed out")? })
    }

    /// Sends a request. A response that is neither a success nor an upgrade is an error.
    pub async fn open(&self, request: &Request) -> Result<Response<Incoming>> {
        let mut response = self.exchange(request).await?;
        for _ in 1..ATTEMPTS_MAX {
            let delay = response.headers().get("retry-after").and_then(|value| value.to_str().ok()?.parse().ok());
            let Some(secs) = delay.filter(|_| response.status() == 429 && !request.path.contains("/eviction")) else {
                break;
            };
            tokio::time::sleep(Duration::from_secs(secs)).await;
            response = self.exchange(request).await?;
        }
        for header in response.headers().get_all("warning") {
            self.warn(&String::from_utf8_lossy(header.as_bytes()));
        }
        let code = response.status();
        if code.as_u16() < 300 {
            return Ok(response);
        }
        let body = collect(response).await?;
        let status = decode_untyped(&body).ok().map(|decoded| decoded.tree).filter(|status| status.kind() == "Status");
        bail!(ApiError(status.unwrap_or_else(|| {
            let message = if code == 404 {
                "the server could not find the requested resource".into()
            } else {
                String::from_utf8_lossy(&body)
            };
            let reason = code.canonical_reason().unwrap_or_default().replace(' ', "");
            json!({"code": code.as_u16(), "reason": reason, "message": message.trim()})
        })))
    }

    /// Sends a request and returns the response, whatever its status.
    pub async fn exchange(&self, request: &Request) -> Result<Response<Incoming>> {
        let mut path = request.path.clone();
        for (name, value) in &request.query {
            path += &format!("{}{name}={value}", if path.contains('?') { '&' } else { '?' });
        }
        let mut head = http::Request::builder()
            .method(request.method)
            .header("user-agent", format!("kubectl/{}", skiff_base::version::VERSION));
        for (name, value) in &request.headers {
            head = head.header(*name, value.as_bytes());
        }
        self.forward(&path, head.body(Full::new(request.body.clone()))?).await
    }

    /// Sends any HTTP request to `path`. Credentials are added unless it has its own.
    pub(crate) async fn forward(
        &self,
        path: &str,
        mut request: http::Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>> {
        let path = format!("{}{path}", self.server.path().trim_end_matches('/'));
        let url = format!("{}://{}{path}", self.server.scheme_str().unwrap_or_default(), self.authority());
        let mut subject = format!(" verb=\"{}\" url={url:?}", request.method());
        let proxy = self.forwarding_proxy();
        *request.uri_mut() = if proxy.is_some() { url } else { path }.parse()?;
        let headers = request.headers_mut();
        headers.insert("host", self.authority().parse()?);
        headers.extend(proxy.and_then(|proxy| Some((http::header::PROXY_AUTHORIZATION, proxy.authorization.clone()?))));
        for (name, value) in &self.kubeconfig.login(self.stdin)?.headers()? {
            if name != "authorization" || !headers.contains_key(name) {
                headers.append(name, value.clone());
            }
        }
        if self.verbosity >= 7 {
            let accept = headers.get("accept").and_then(|value| value.to_str().ok()).unwrap_or_default();
            eprintln!("\"Request\"{} accept={accept:?}", std::mem::take(&mut subject));
        }
        let response = self.send(request).await;
        if self.verbosity >= 6 {
            let status = response.as_ref().map(|response| response.status().to_string()).unwrap_or_default();
            eprintln!("\"Response\"{subject} status={status:?}");
        }
        response
    }

    pub(crate) fn warning_count(&self) -> usize {
        self.warnings.borrow().len()
    }

    async fn send(&self, request: http::Request<Full<Bytes>>) -> Result<Response<Incoming>> {
        // Lets the connection's task notice that the server has closed it, such as while an editor was open.
        tokio::task::yield_now().await;
        tokio::task::yield_now().await;
        let mut sender = match self.idle.take().filter(SendRequest::is_ready) {
            Some(sender) => sender,
            None => self.connect().await?,
        };
        let response = sender.send_request(request).await.context("the request failed")?;
        if response.status() == 401 {
            self.kubeconfig.logout();
        } else {
            self.idle.replace(Some(sender));
        }
        Ok(response)
    }

    /// Requests without TLS go to a proxy as they are: few proxies allow `CONNECT` to port 80.
    fn forwarding_proxy(&self) -> Option<&Proxy> {
        match &self.connector {
            Connector { route: Route::Through(proxy), tls: None, .. } => Some(proxy),
            _ => None,
        }
    }

    fn authority(&self) -> &str {
        self.server.authority().map_or("", |authority| authority.as_str())
    }

    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>> {
        let connector = match self.forwarding_proxy() {
            Some(proxy) => Connector::new(&proxy.host, proxy.port),
            // The plugin may have issued another certificate.
            None if self.kubeconfig.plugin().is_some() => {
                self.kubeconfig.login(self.stdin)?.connector(self.connector.route.clone())?
            }
            None => self.connector.clone(),
        };
        let stream = Connector { timeout: CONNECT_TIMEOUT, ..connector }.connect().await.map_err(|error| {
            let server = self.authority();
            anyhow!(Verbatim(match self.forwarding_proxy() {
                Some(proxy) => format!("Unable to connect to the server: {server}: {proxy}: {error}"),
                None if error.kind() == std::io::ErrorKind::ConnectionRefused => format!(
                    "The connection to the server {server} was refused - did you specify the right host or port?"
                ),
                None => format!("Unable to connect to the server: {server}: {error}"),
            }))
        })?;
        Ok(http1::client(&self.scope, stream).await?)
    }

    fn warn(&self, header: &str) {
        let quoted = header.splitn(3, ' ').last().unwrap_or_default();
        let text: String = serde_json::from_str(quoted).unwrap_or_else(|_| quoted.into());
        let mut seen = self.warnings.borrow_mut();
        if seen.len() >= WARNINGS_MAX || seen.insert(text.clone()) {
            eprintln!("Warning: {}", output::escape(&text));
        }
    }
}

pub async fn collect(response: Response<Incoming>) -> Result<Bytes> {
    let body = Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await;
    Ok(body.map_err(|error| anyhow!("cannot read the response: {error}"))?.to_bytes())
}

pub async fn next_chunk(body: &mut Incoming) -> Result<Option<Bytes>> {
    Ok(body.frame().await.transpose()?.map(|frame| frame.into_data().unwrap_or_default()))
}

/// Percent-encodes a path segment or a query value.
pub fn escape(text: &str) -> String {
    skiff_base::escape::encode(text, "")
}
