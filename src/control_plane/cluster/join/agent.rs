//! The agent's side of joining a cluster.

pub mod probe;
mod proof;
mod repair;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use futures_util::future::select_ok;
use http::header;
use http_body_util::Full;
use serde::{Deserialize, Serialize};

use super::{AUTHORITIES, JoinRequest, JoinResponse, NODE, NODE_AT_START, predecessor};
use crate::settings::AgentSettings;
use skiff_base::backoff::Backoff;
use skiff_base::clock::SystemClock;
use skiff_base::fs;
use skiff_base::hex::hex;
use skiff_base::version::{self, Skew};
use skiff_client::Client;
use skiff_client::remote::{Endpoint, Login, RemoteBackend, read};
use skiff_object::{Reason, Status, Timestamp, User, kind};
use skiff_security::dynamic_certificate::DynamicCertificate;
use skiff_security::join::{JoinToken, with_former};
use skiff_security::pki::PROXY_USER;
use skiff_security::pki::{FORMER_HASHES, node_client};
use skiff_security::{Identity, ca, random_bytes, tls, x509};
use skiff_settings::{NetworkConfig, ServerUrl};
use skiff_transport::{Connector, Route};
use skiff_tunnel::ServerPool;

/// Maximum difference between the clocks of agent and server.
const CLOCK_SKEW_MAX_SECS: u64 = 86_400;
const OFFLINE_RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(600));
const RETRY: Duration = Duration::from_secs(3);
/// Someone has to upgrade the servers first.
pub(crate) const SKEW_RETRY: Duration = Duration::from_secs(10);
/// Marks the failure to join a server whose release cannot mix with this agent's.
const UPGRADE_REQUIRED: Reason = Reason::Other(426);
/// Time limit for a server's response if other servers or an earlier response are available.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for a server to accept a connection, before the node starts from its copy. Enough for a satellite link.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// NAT gateways forget an idle connection after five minutes.
const IDLE_MAX: Duration = Duration::from_secs(240);
const ANONYMOUS: &str = "";
/// Names of the key files.
const KUBELET: &str = "client-kubelet";
const PROXY: &str = "client-kube-proxy";
const SERVING: &str = "serving-kubelet";
/// The server's last join response.
const JOINED: &str = "joined.json";
/// The servers of the cluster.
const SERVERS: &str = "servers.json";
const AUTHORITY: &str = "server-ca.crt";
const PASSWORD: &str = "node-password";
/// Replaces a damaged password once a server has accepted it.
const NEXT_PASSWORD: &str = "node-password.next";
const OFFLINE_COPY: &str = "offline-copy";
const OFFLINE_KEY: &str = "offline-key";

/// Result of joining: credentials and configuration of the node.
pub struct JoinedNode {
    pub credentials: AgentCredentials,
    pub server_ca: String,
    pub client_ca: String,
    pub network: NetworkConfig,
    /// The names of the packaged components that the servers disable.
    pub disabled: BTreeSet<String>,
    /// All this is from an earlier start.
    pub is_offline: bool,
    /// The agent's token has turned out to be the server token.
    pub has_server_token: bool,
}

/// Certificates of a node, and the connections that use them. Clones share them.
#[derive(Clone)]
pub struct AgentCredentials {
    pub backend: Arc<ServerPool>,
    pub kubelet: Arc<DynamicCertificate>,
    pub proxy: Arc<DynamicCertificate>,
    pub serving: Arc<DynamicCertificate>,
    /// Expiry of the first certificate authority. No certificate outlives it.
    pub authorities_end_secs: i64,
}

impl AgentCredentials {
    fn all(&self) -> [&Arc<DynamicCertificate>; 3] {
        [&self.kubelet, &self.proxy, &self.serving]
    }

    /// Expiry of the first certificate.
    pub(crate) fn ends_secs(&self) -> i64 {
        self.all().map(|current| current.ends_secs()).into_iter().min().unwrap_or_default()
    }

    /// Whether the certificates should be renewed now.
    pub(crate) fn is_due(&self, now_secs: i64) -> bool {
        // Client certificates are valid from the creation of the cluster on. Serving certificates begin later: too late
        // after the clock was set back by years.
        let is_early = self.serving.begins_secs() > now_secs && self.kubelet.begins_secs() <= now_secs;
        is_early || ca::is_due(self.ends_secs(), self.authorities_end_secs, now_secs)
    }

    pub(crate) fn count_failure(&self) {
        self.all().into_iter().for_each(|current| current.count_failure());
    }
}

/// Joins the server and retries until it responds. A wrong token is a permanent error. If the server cannot be reached,
/// an agent that has joined before starts with its last response.
pub async fn join(config: &AgentSettings) -> Result<JoinedNode> {
    let files = AgentFiles(config.data_dir.join("agent"));
    fs::private_dir(&files.0)?;
    files.repair()?;
    let mut saved = files.answer()?.filter(|answer| files.is_usable(answer));
    if let Some(answer) = saved.take_if(|_| files.at(OFFLINE_COPY).exists()) {
        if !is_any_listening(&files.candidates(&config.server)).await {
            tracing::info!("cannot reach a server; starting with the saved join response");
            return joined(config, &files, answer).map(JoinedNode::offline);
        }
        saved = Some(answer);
    }

    loop {
        match ask(config, &files, NODE_AT_START).await {
            Ok(answer) => {
                if !files.at(JOINED).exists() {
                    (config.check_network)(&answer.network.clone().into())?;
                }
                (config.remember_name)(&files.0, &config.name);
                match files.save(&answer) {
                    // The kubelet has to run to free space. The next start asks again.
                    Err(error) if fs::is_disk_full(&*error) => tracing::warn!("disk full: {error:#}"),
                    saved => saved?,
                }
                return joined(config, &files, answer);
            }
            Err(JoinError::Final(error)) => {
                if files.has_damaged_password()? {
                    let advice = format!(
                        "{} is empty or damaged: put it back from a backup, or run `kubectl delete node {}` and restart \
                         this agent with a valid --token",
                        files.at(PASSWORD).display(),
                        config.name
                    );
                    let Some(answer) = saved else { return Err(error.context(advice)) };
                    tracing::error!("{advice}. Until then, this node cannot renew its certificates");
                    return joined(config, &files, answer).map(JoinedNode::offline);
                }

                // A node that was off for long is still the cluster's. One that was deleted is not.
                let Some(answer) = saved else { return Err(error) };
                if !files.has_expired(&answer) {
                    if let Ok(node) = joined(config, &files, answer)
                        && is_disowned(config, &node.credentials, &error).await
                    {
                        return Err(Disowned(error).into());
                    }
                    return Err(error);
                }
                tracing::error!("{error:#}. This node's certificates have expired: restart it with a valid --token");
                return joined(config, &files, answer).map(JoinedNode::offline);
            }
            // An offline start would end at once, since an older server answers every request. Containers run on.
            Err(JoinError::Unreachable(status)) if status.is(UPGRADE_REQUIRED) => tokio::time::sleep(SKEW_RETRY).await,
            Err(JoinError::Unreachable(status)) => {
                if let Some(answer) = saved.take() {
                    tracing::warn!(%status, "cannot reach a server; starting with the saved join response");
                    return joined(config, &files, answer).map(JoinedNode::offline);
                }
                tracing::warn!(%status, "cannot join the cluster yet; retrying");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

impl JoinedNode {
    fn offline(self) -> Self {
        Self { is_offline: true, has_server_token: false, ..self }
    }
}

/// Pods should not wait for the timeouts of a dead link.
async fn is_any_listening(servers: &[Endpoint]) -> bool {
    let connectors = servers.iter().map(|it| Connector { timeout: CONNECT_TIMEOUT, ..it.connector(Route::Server) });
    select_ok(connectors.map(Connector::connect)).await.is_ok()
}

/// The file of the agent's offline copy. Joining removes a copy that is of another cluster.
pub fn offline_copy_file(data_dir: &Path) -> PathBuf {
    data_dir.join("agent").join(OFFLINE_COPY)
}

/// The generated key of the offline copy.
pub fn own_offline_key(data_dir: &Path) -> Result<String> {
    AgentFiles(data_dir.join("agent")).ensure(OFFLINE_KEY, || Ok(hex(&random_bytes::<32>())))
}

pub fn remove_own_offline_key(data_dir: &Path) -> Result<()> {
    Ok(fs::remove_if_exists(&data_dir.join("agent").join(OFFLINE_KEY))?)
}

/// Joins again with the same keys to renew the certificates. They are used at once and kept for the next start.
pub async fn renew(config: &AgentSettings, credentials: &AgentCredentials) -> Result<(), JoinError> {
    let files = AgentFiles(config.data_dir.join("agent"));
    let answer = ask(config, &files, NODE).await?;
    credentials.kubelet.replace(files.identity(KUBELET, &answer.kubelet)?)?;
    credentials.proxy.replace(files.identity(PROXY, &answer.proxy)?)?;
    credentials.serving.replace(files.identity(SERVING, &answer.serving)?)?;
    credentials.backend.reconnect();
    files.save(&answer)?;
    Ok(())
}

/// After an offline start, gets the response that the start has missed. It may have new CAs, which the next start needs.
///
/// Fails if the cluster has deleted this node, or has given its name to another machine.
pub async fn renew_when_reachable(
    config: &AgentSettings,
    credentials: &AgentCredentials,
    uplink: &Client,
) -> Result<()> {
    let mut failures = 0;
    let error = loop {
        failures += 1;
        let _ = tokio::time::timeout(OFFLINE_RETRY.delay(failures), end_of_outage(uplink)).await;
        match renew(config, credentials).await {
            Ok(()) => return Ok(()),
            Err(JoinError::Unreachable(status)) => tracing::debug!(%status, "cannot renew the join response yet"),
            Err(JoinError::Final(error)) => break error,
        }
    };

    if is_disowned(config, credentials, &error).await {
        return Err(Disowned(error).into());
    }
    tracing::warn!("cannot renew the join response: {error:#}");
    Ok(())
}

/// Proves the node's password again while the agent runs. Fails if the cluster has given the name to another machine.
///
/// A Node that merely has no password, as after a restore, is no reason to stop its pods.
pub async fn confirm_name(config: &AgentSettings, credentials: &AgentCredentials) -> Result<(), Disowned> {
    let error = loop {
        match renew(config, credentials).await {
            Ok(()) => return Ok(()),
            Err(JoinError::Unreachable(status)) => tracing::debug!(%status, "cannot confirm the node's name yet"),
            Err(JoinError::Final(error)) => break error,
        }
        tokio::time::sleep(RETRY).await;
    };

    let is_taken = error.downcast_ref::<Rejected>().is_some_and(|rejected| rejected.0.is(Reason::Forbidden));
    if is_taken && is_disowned(config, credentials, &error).await {
        return Err(Disowned(error));
    }
    tracing::warn!("cannot confirm the node's name: {error:#}");
    Ok(())
}

/// Whether the failure of a join shows that the node's name is no longer this machine's.
///
/// A wrong clock, a damaged password or a faulty request gets a node rejected too, and says nothing about its pods.
async fn is_disowned(config: &AgentSettings, credentials: &AgentCredentials, error: &anyhow::Error) -> bool {
    let is_refused = error.downcast_ref::<Rejected>().is_some_and(|rejected| !rejected.0.is(Reason::BadRequest));
    let has_password = AgentFiles(config.data_dir.join("agent")).has_damaged_password().is_ok_and(|damaged| !damaged);
    if !is_refused || !has_password || !is_of_node(&credentials.kubelet, &config.name) {
        return false;
    }

    // Any answer about the Node shows that the server accepts the certificate.
    let user = User::named(&node_client(&config.name).common_name, &[]);
    let client = Client::new(credentials.backend.clone(), user, "skiff-agent");
    matches!(tokio::time::timeout(RESPONSE_TIMEOUT, client.find(&kind::NODE, "", &config.name)).await, Ok(Ok(_)))
}

/// The refusal of a mistyped --node-name says nothing about the name under which the pods run.
fn is_of_node(certificate: &DynamicCertificate, node: &str) -> bool {
    let chain = tls::certificates(&certificate.identity().certificate).ok();
    let info = chain.and_then(|chain| x509::certificate_info(chain.first()?));
    info.is_some_and(|info| info.common_name == node_client(node).common_name)
}

/// Never returns while the servers answer.
async fn end_of_outage(uplink: &Client) {
    if !uplink.is_offline() {
        return std::future::pending().await;
    }
    while uplink.is_offline() {
        tokio::time::sleep(RETRY).await;
    }
}

/// The certificates of the agent in `data_dir`, by name; none if it has never joined.
pub fn certificates(data_dir: &Path) -> Result<Vec<(&'static str, String)>> {
    let files = AgentFiles(data_dir.join("agent"));
    let Some(JoinResponse { kubelet, proxy, serving, client_ca, .. }) = files.answer()? else { return Ok(Vec::new()) };
    let server_ca = fs::read_if_exists(&files.at(AUTHORITY))?.unwrap_or_default();
    Ok(vec![(KUBELET, kubelet), (PROXY, proxy), (SERVING, serving), ("client-ca", client_ca), ("server-ca", server_ca)])
}

/// The cluster's networks, if the agent in `data_dir` has joined.
pub fn network(data_dir: &Path) -> Option<NetworkConfig> {
    Some(AgentFiles(data_dir.join("agent")).answer().ok()??.network.into())
}

/// The cluster's pod networks, as far as the agent in `data_dir` knows them. Before it has joined, the default.
pub fn pod_networks(data_dir: &Path) -> Vec<ipnet::IpNet> {
    network(data_dir).map_or_else(|| vec![ipnet::IpNet::new_assert([10, 42, 0, 0].into(), 16)], |it| it.cluster_cidrs)
}

pub enum JoinError {
    Unreachable(Status),
    Final(anyhow::Error),
}

/// The cluster has deleted this node or given its name to another machine, so its containers must not run on.
#[derive(Debug)]
pub struct Disowned(anyhow::Error);

impl std::fmt::Display for Disowned {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:#}", self.0)
    }
}

impl std::error::Error for Disowned {}

/// The answer of a verified server, as opposed to a failure of this machine.
#[derive(Debug)]
struct Rejected(Status);

impl std::fmt::Display for Rejected {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the server rejected this node: {}", self.0)
    }
}

impl std::error::Error for Rejected {}

impl<E: Into<anyhow::Error>> From<E> for JoinError {
    fn from(error: E) -> Self {
        Self::Final(error.into())
    }
}

/// The agent's directory. Private keys are generated once, so that certificates can be renewed for them.
struct AgentFiles(PathBuf);

impl AgentFiles {
    fn at(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    fn ensure(&self, name: &str, make: impl FnOnce() -> Result<String>) -> Result<String> {
        let path = self.at(name);
        if let Some(text) = fs::read_if_exists(&path)? {
            return Ok(text);
        }
        let text = make()?;
        fs::write_atomic(&path, text.as_bytes(), 0o600)?;
        Ok(text)
    }

    fn key(&self, name: &str) -> Result<String> {
        self.ensure(&format!("{name}.key"), || Ok(ca::new_key()?))
    }

    /// Saves the response of a verified server, and trusts the CA in it from now on.
    fn save(&self, answer: &JoinResponse) -> Result<()> {
        let known = fs::read_if_exists(&self.at(AUTHORITY))?.unwrap_or_default();
        if !answer.server_ca.is_empty() && answer.server_ca != known {
            let former = fs::read_if_exists(&self.at(FORMER_HASHES))?.unwrap_or_default();
            fs::write_atomic(&self.at(FORMER_HASHES), with_former(&former, &known).as_bytes(), 0o600)?;
            fs::write_atomic(&self.at(AUTHORITY), answer.server_ca.as_bytes(), 0o600)?;
        }
        Ok(fs::write_atomic(&self.at(JOINED), &serde_json::to_vec(answer)?, 0o600)?)
    }

    fn identity(&self, name: &str, certificate: &str) -> Result<Identity> {
        Ok(Identity { certificate: certificate.to_owned(), key: self.key(name)? })
    }

    /// The saved join response.
    fn answer(&self) -> Result<Option<JoinResponse>> {
        let text = fs::read_if_exists(&self.at(JOINED))?;
        text.map(|text| serde_json::from_str(&text).context("joined.json is damaged")).transpose()
    }

    /// Whether the node can start with it. A key may have been replaced since.
    fn is_usable(&self, answer: &JoinResponse) -> bool {
        let certificates = [(KUBELET, &answer.kubelet), (PROXY, &answer.proxy), (SERVING, &answer.serving)];
        let mut identities = certificates.into_iter().map(|(name, certificate)| self.identity(name, certificate));
        self.at(AUTHORITY).exists() && identities.all(|it| it.is_ok_and(|it| DynamicCertificate::new(it).is_ok()))
    }

    fn has_expired(&self, answer: &JoinResponse) -> bool {
        let now_secs = Timestamp::from_nanos(SystemClock::shared().wall_nanos()).as_secs();
        let certificate = self.identity(KUBELET, &answer.kubelet).ok().and_then(|it| DynamicCertificate::new(it).ok());
        certificate.is_some_and(|certificate| certificate.ends_secs() < now_secs)
    }

    /// The servers to ask, `seed` first.
    fn candidates(&self, seed: &ServerUrl) -> Vec<Endpoint> {
        let others = self.servers(seed).into_iter().filter(|server| *server != endpoint_of(seed));
        [endpoint_of(seed)].into_iter().chain(others).collect()
    }

    /// The last known servers of the cluster, if this node joined at `seed`.
    fn servers(&self, seed: &ServerUrl) -> Vec<Endpoint> {
        let text = fs::read_if_exists(&self.at(SERVERS)).ok().flatten().unwrap_or_default();
        let known: Servers = serde_json::from_str(&text).unwrap_or_default();
        if known.seed != authority_of(seed) {
            return Vec::new();
        }
        let urls =
            known.servers.iter().filter_map(|authority| format!("https://{authority}").parse::<ServerUrl>().ok());
        urls.map(|url| endpoint_of(&url)).collect()
    }
}

/// The servers of a cluster, as `host:port`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Servers {
    /// The join address. The list is valid only for that cluster.
    seed: String,
    servers: Vec<String>,
}

fn endpoint_of(url: &ServerUrl) -> Endpoint {
    Endpoint { host: url.host.clone(), port: url.port }
}

fn authority_of(url: &ServerUrl) -> String {
    endpoint_of(url).authority()
}

/// Saves the server list, because the one at `--server` may be gone at the next start.
pub fn save_servers(config: &AgentSettings, servers: &[Endpoint]) -> Result<()> {
    let known =
        Servers { seed: authority_of(&config.server), servers: servers.iter().map(Endpoint::authority).collect() };
    let path = AgentFiles(config.data_dir.join("agent")).at(SERVERS);
    Ok(fs::write_atomic(&path, &serde_json::to_vec(&known)?, 0o600)?)
}

/// Sends the join request to each server in turn until one responds.
async fn ask(config: &AgentSettings, files: &AgentFiles, path: &str) -> Result<JoinResponse, JoinError> {
    let token = config.token.as_ref().map(|token| JoinToken::parse(&token.0));
    let before = files.answer().ok().flatten(); // the new response replaces a corrupted one
    if token.is_none() && before.is_none() {
        let missing = "give --token or --token-file: `skiff token create` prints one on a server";
        return Err(JoinError::Final(anyhow::anyhow!(missing)));
    }
    // A node that has joined before presents its certificate: its token may have expired since.
    let client_identity = before.as_ref().and_then(|answer| files.identity(KUBELET, &answer.kubelet).ok());
    let client_identity = client_identity.filter(|identity| DynamicCertificate::new(identity.clone()).is_ok());
    // A node of a migrated cluster proves its name with what its former distribution gave it.
    let root = Path::new("/");
    let client_identity = client_identity.or_else(|| predecessor::identity(root, &config.name));
    if token.is_none() && client_identity.is_none() {
        let key = files.at(KUBELET).with_extension("key");
        let lost =
            anyhow::anyhow!("{} is not the key of this node's certificate: set --token to join again", key.display());
        return Err(JoinError::Final(lost));
    }
    let password_file = if files.has_damaged_password()? { NEXT_PASSWORD } else { PASSWORD };
    let first_password = || Ok(predecessor::password(root).unwrap_or_else(|| hex(&random_bytes::<16>())));

    let servers = files.candidates(&config.server);
    let limit = if before.is_some() || servers.len() > 1 { RESPONSE_TIMEOUT } else { Duration::MAX };
    let name = &config.name;
    let request = JoinRequest {
        node_name: name.clone(),
        addresses: config.ips.clone(),
        password: files.ensure(password_file, first_password)?,
        kubelet: ca::request(&files.key(KUBELET)?)?,
        proxy: ca::request(&files.key(PROXY)?)?,
        serving: ca::request(&files.key(SERVING)?)?,
    };
    let body = Bytes::from(serde_json::to_vec(&request)?);
    let (trusted, mut failed) = (files.at(AUTHORITY), Status::new(Reason::Timeout, "no server responded"));
    let mut refused = None;
    for server in &servers {
        let asking =
            ask_as((token.as_ref(), client_identity.as_ref()), server, Route::Server, &trusted, path, body.clone());
        match tokio::time::timeout(limit, asking).await {
            Ok(Ok(answer)) => {
                if password_file == NEXT_PASSWORD {
                    fs::write_atomic(&files.at(PASSWORD), request.password.as_bytes(), 0o600)?;
                    fs::remove_if_exists(&files.at(NEXT_PASSWORD))?;
                }
                let answer = serde_json::from_slice(&answer).context("unexpected response from the server")?;
                match tokio::time::timeout(RESPONSE_TIMEOUT, skew_with(server, files, &answer)).await {
                    Ok(Ok(None)) => return Ok(answer),
                    Ok(Ok(Some(skew))) => refused = Some(skew),
                    Ok(Err(JoinError::Final(error))) => return Err(JoinError::Final(error)),
                    Ok(Err(JoinError::Unreachable(status))) => failed = status,
                    Err(_) => failed = no_response(server),
                }
            }
            Ok(Err(JoinError::Final(error))) => return Err(JoinError::Final(error)),
            Ok(Err(JoinError::Unreachable(status))) => failed = status,
            Err(_) => failed = no_response(server),
        }
    }

    if let Some(skew) = refused {
        tracing::error!("cannot join the cluster yet: {skew}");
        failed = Status::new(UPGRADE_REQUIRED, skew.to_string());
    }
    Err(JoinError::Unreachable(failed))
}

fn no_response(server: &Endpoint) -> Status {
    Status::new(Reason::Timeout, format!("no response from {}", server.authority()))
}

/// Compares this agent with the server that has sent `answer`. A server before 0.6 has to be asked for its version.
async fn skew_with(server: &Endpoint, files: &AgentFiles, answer: &JoinResponse) -> Result<Option<Skew>, JoinError> {
    if !answer.version.is_empty() {
        return Ok(Skew::with_version(&answer.version));
    }

    let authority = saved_authority(None, &files.at(AUTHORITY))?.context("the CA certificate is missing")?;
    let tls = tls::client_config(&authority, Some(&files.identity(KUBELET, &answer.kubelet)?))?;
    let remote = RemoteBackend::new(server.clone(), [(ANONYMOUS.to_owned(), tls)]);
    let request = http::Request::get("/version").body(Full::default())?;
    let response = remote.send(ANONYMOUS, request).await.map_err(JoinError::Unreachable)?;
    let code = response.status();
    let body = read(response.into_body()).await.map_err(JoinError::Unreachable)?;

    match code.as_u16() {
        200 => {
            let document: serde_json::Value =
                serde_json::from_slice(&body).context("unexpected version of the server")?;
            Ok(document["gitVersion"].as_str().and_then(Skew::with_version))
        }
        // An administrator may have closed this path, also on a server of 0.5.
        401 | 403 => Ok(None),
        code => Err(JoinError::Unreachable(Status::from_wire(code, &body))),
    }
}

/// The password with which the agent of this data directory has claimed its name, or else that of k3s on this machine.
pub(crate) fn saved_password(data_dir: &Path) -> Result<Option<String>> {
    let own = fs::read_if_exists(&AgentFiles(data_dir.join("agent")).at(PASSWORD))?;
    Ok(own.or_else(|| predecessor::password(Path::new("/"))))
}

/// Sends `body` to a server after verifying it. `trusted` is the file for its CA certificate.
/// Authenticates with a token, a certificate or both.
pub(crate) async fn ask_as(
    (token, client_identity): (Option<&JoinToken>, Option<&Identity>),
    endpoint: &Endpoint,
    route: Route,
    trusted: &Path,
    path: &str,
    body: Bytes,
) -> Result<Bytes, JoinError> {
    let authority = authority(endpoint, route.clone(), token, trusted).await?;
    let server = RemoteBackend::by_route(
        endpoint.clone(),
        route,
        [(ANONYMOUS.to_owned(), tls::client_config(&authority, client_identity)?)],
    );

    let mut request = http::Request::post(path).header(version::HEADER, version::VERSION);
    if let Some(token) = token.map(JoinToken::reveal) {
        let bearer = http::HeaderValue::from_bytes(format!("Bearer {token}").as_bytes());
        let bearer =
            bearer.context("the token has several lines or a control character: check --token or --token-file")?;
        request = request.header(header::AUTHORIZATION, bearer);
    }
    let response = server.send(ANONYMOUS, request.body(Full::new(body))?).await.map_err(JoinError::Unreachable)?;
    let code = response.status();
    let bytes = read(response.into_body()).await.map_err(JoinError::Unreachable)?;
    if code.is_success() {
        return Ok(bytes);
    }
    let status = Status::from_wire(code.as_u16(), &bytes);
    match status.reason {
        Reason::Unauthorized | Reason::Forbidden | Reason::BadRequest => Err(JoinError::Final(Rejected(status).into())),
        _ => Err(JoinError::Unreachable(status)),
    }
}

/// The server's CA certificate: the saved one, or the one that matches the token's hash.
async fn authority(
    endpoint: &Endpoint,
    route: Route,
    token: Option<&JoinToken>,
    file: &Path,
) -> Result<String, JoinError> {
    let folder = file.parent().unwrap_or(file);
    if let Some(known) = saved_authority(token, file)? {
        return Ok(known);
    }
    let token = token.with_context(|| format!("{} is missing: set --token to join again", file.display()))?;
    let pem = fetch_authority(endpoint, route, token).await?;

    // What is left of another cluster.
    fs::remove_if_exists(&folder.join(FORMER_HASHES))?;
    fs::remove_if_exists(&folder.join(OFFLINE_COPY))?;
    fs::write_atomic(file, pem.as_bytes(), 0o600)?;
    Ok(pem)
}

/// The CA certificate in `file`, unless the token is for another cluster.
fn saved_authority(token: Option<&JoinToken>, file: &Path) -> Result<Option<String>> {
    let folder = file.parent().unwrap_or(file);
    let is_former = token.map_or(Ok(false), |token| token.is_of_former_authority(folder))?;
    let known = fs::read_if_exists(file)?.filter(|known| repair::is_authority(known));
    Ok(known.filter(|known| token.is_none_or(|token| is_former || token.accepts_authority(known))))
}

/// The CA certificate of the server, if it matches the token's hash or the server knows the token's secret.
async fn fetch_authority(endpoint: &Endpoint, route: Route, token: &JoinToken) -> Result<String, JoinError> {
    let unverified = RemoteBackend::by_route(
        endpoint.clone(),
        route,
        [(ANONYMOUS.to_owned(), tls::unverified_client_config(None)?)],
    );
    let request = http::Request::builder().uri(AUTHORITIES).body(Full::default())?;
    let response = unverified.send(ANONYMOUS, request).await.map_err(JoinError::Unreachable)?;
    compare_clocks(response.headers(), SystemClock::shared().wall_nanos())?;
    if !response.status().is_success() {
        let why = format!("{} is not a skiff server: it responds with {}", endpoint.authority(), response.status());
        return Err(JoinError::Unreachable(Status::new(Reason::ServiceUnavailable, why)));
    }
    let pem = read(response.into_body()).await.map_err(JoinError::Unreachable)?;
    let pem = String::from_utf8(pem.into()).context("the server's CA certificate is not PEM")?;
    if token.authority_hash.is_empty() {
        proof::demand(&unverified, endpoint, token, &pem).await?;
    }
    if !token.accepts_authority(&pem) {
        return Err(JoinError::Final(anyhow::anyhow!(
            "{} does not belong to the cluster of the token: its CA certificate differs; `skiff token` prints the right token \
            on a server of that cluster",
            endpoint.authority()
        )));
    }
    Ok(pem)
}

/// Fails if the clocks differ by more than a day: certificates would be rejected as expired or not yet valid.
fn compare_clocks(headers: &http::HeaderMap, now_nanos: i128) -> Result<(), JoinError> {
    let date = headers.get(header::DATE).and_then(|value| value.to_str().ok());
    let Some(theirs) = date.and_then(Timestamp::parse_rfc1123) else { return Ok(()) };
    let ours = Timestamp::from_nanos(now_nanos);
    match ours.as_secs().abs_diff(theirs.as_secs()) > CLOCK_SKEW_MAX_SECS {
        false => Ok(()),
        true => Err(JoinError::Final(anyhow::anyhow!(
            "this machine's clock says {ours}, the server's {theirs}: set the wrong clock, then start again"
        ))),
    }
}

fn joined(config: &AgentSettings, files: &AgentFiles, answer: JoinResponse) -> Result<JoinedNode> {
    let authority = fs::read_if_exists(&files.at(AUTHORITY))?;
    let Some(authority) = authority else { bail!("{} is missing", files.at(AUTHORITY).display()) };
    let kubelet = DynamicCertificate::new(files.identity(KUBELET, &answer.kubelet)?)?;
    let proxy = DynamicCertificate::new(files.identity(PROXY, &answer.proxy)?)?;
    let serving = DynamicCertificate::new(files.identity(SERVING, &answer.serving)?)?;
    let heartbeat = config.heartbeat_interval;
    let logins = vec![
        Login {
            user: node_client(&config.name).common_name,
            tls: tls::client_config_as(&authority, kubelet.clone())?,
            // The answer to a heartbeat makes a ping unnecessary.
            ping_interval: heartbeat + Duration::from_secs(1),
        },
        Login {
            user: PROXY_USER.to_owned(),
            tls: tls::client_config_as(&authority, proxy.clone())?,
            ping_interval: (6 * heartbeat).min(IDLE_MAX),
        },
        Login {
            user: skiff_volume_api::BULK_LOGIN.to_owned(),
            tls: tls::client_config_as(&authority, kubelet.clone())?,
            ping_interval: IDLE_MAX,
        },
    ];
    let authorities = [tls::certificates(&authority)?, tls::certificates(&answer.client_ca)?];
    let ends =
        authorities.iter().filter_map(|all| x509::certificate_info(all.first()?)).map(|facts| facts.not_after_secs);
    let authorities_end_secs = ends.min().unwrap_or(i64::MAX);
    let (seed, advertised) = (endpoint_of(&config.server), files.servers(&config.server));
    Ok(JoinedNode {
        credentials: AgentCredentials {
            backend: ServerPool::new(&config.name, seed, advertised, logins),
            kubelet,
            proxy,
            serving,
            authorities_end_secs,
        },
        server_ca: authority,
        client_ca: answer.client_ca,
        network: answer.network.into(),
        disabled: answer.disabled,
        is_offline: false,
        has_server_token: answer.has_server_token,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_clock_differences_are_refused() {
        let headers = |date: &str| [(header::DATE, date.parse().expect("a date"))].into_iter().collect();
        let now = 1_800_000_000_i128 * 1_000_000_000;
        let near = Timestamp::from_nanos(now + 3_600 * 1_000_000_000).rfc1123();
        assert!(compare_clocks(&headers(&near), now).is_ok());
        let Err(JoinError::Final(error)) = compare_clocks(&headers("Sat, 28 Nov 2020 10:00:00 GMT"), now) else {
            panic!("years apart")
        };
        assert!(
            error.to_string().contains("2020-11-28T10:00:00Z") && error.to_string().contains("set the wrong clock")
        );
        assert!(compare_clocks(&headers("no date"), now).is_ok(), "a missing header is accepted");
    }

    #[tokio::test]
    async fn an_agent_that_cannot_keep_its_keys_fails_instead_of_waiting_for_its_server() {
        let folder = tempfile::tempdir().unwrap();
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let file = folder.path().join("empty");
        std::fs::write(&file, "").unwrap();
        let config = crate::testing::agent(folder.path(), &silent.local_addr().unwrap().to_string(), "sesame");

        let Err(JoinError::Final(error)) = ask(&config, &AgentFiles(file), "/").await else { panic!("not final") };
        assert!(format!("{error:#}").contains("/empty"), "{error:#}");
    }
}
