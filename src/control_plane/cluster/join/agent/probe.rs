//! Talks to the servers with what an agent has, for `skiff check` and `skiff status`. It changes neither a file nor the
//! cluster.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use http::{StatusCode, header};
use http_body_util::Full;

use super::{
    ANONYMOUS, AUTHORITY, AgentFiles, JoinError, KUBELET, ServerUrl, endpoint_of, fetch_authority, saved_authority,
};
use crate::cluster::SERVER;
use crate::join::{NODE, predecessor};
use crate::settings::AgentSettings;
use skiff_base::fs;
use skiff_base::version::Skew;
use skiff_client::remote::{Endpoint, RemoteBackend, read};
use skiff_object::{Reason, Status};
use skiff_security::dynamic_certificate::DynamicCertificate;
use skiff_security::join::JoinToken;
use skiff_security::{Identity, tls};
use skiff_transport::Route;

/// Time limit for each server.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How the agent in a data directory reaches its cluster.
pub struct Access {
    /// The one that it joined at, then the others that it knows.
    pub servers: Vec<Endpoint>,
    pub tls: rustls::ClientConfig,
}

/// `None` if the agent has never joined.
pub fn access(data_dir: &Path, seed: &ServerUrl) -> Result<Option<Access>> {
    let files = AgentFiles(data_dir.join("agent"));
    let Some(identity) = identity(&files)? else { return Ok(None) };
    let authority = saved_authority(None, &files.at(AUTHORITY))?.context("the CA certificate is missing")?;
    Ok(Some(Access { servers: files.candidates(seed), tls: tls::client_config(&authority, Some(&identity))? }))
}

/// Returns a server that accepts the token or the certificate of this agent.
pub async fn try_agent(config: &AgentSettings) -> Result<Endpoint, JoinError> {
    let files = AgentFiles(config.data_dir.join("agent"));
    let token = config.token.as_ref().map(|token| JoinToken::parse(&token.0));
    // An agent replaces damaged files by joining again.
    let own = identity(&files).ok().flatten().filter(|own| DynamicCertificate::new(own.clone()).is_ok());
    if token.is_none() && own.is_none() {
        return Err(JoinError::Final(anyhow!(
            "give --token or --token-file: `skiff token create` prints one on a server"
        )));
    }

    // Such a node starts although it is refused, to keep its pods running.
    let has_expired = own.is_some() && files.answer()?.is_some_and(|answer| files.has_expired(&answer));
    let credentials = Credentials {
        authority: saved_authority(token.as_ref(), &files.at(AUTHORITY))?,
        identity: own.or_else(|| predecessor::identity(Path::new("/"), &config.name)),
        token,
    };

    let mut first_failure = None;
    for server in files.candidates(&config.server) {
        let status = match credentials.offer(&server, NODE).await {
            Ok(()) => return Ok(server),
            Err(JoinError::Final(error)) if has_expired => Status::new(Reason::Unauthorized, format!("{error:#}")),
            Err(JoinError::Final(error)) => return Err(JoinError::Final(error)),
            Err(JoinError::Unreachable(status)) => status,
        };
        first_failure.get_or_insert(status);
    }
    Err(JoinError::Unreachable(first_failure.context("no server is known")?))
}

/// Returns `server` if it lets other servers join with `token`.
pub async fn try_server(server: &ServerUrl, token: &str) -> Result<Endpoint, JoinError> {
    let credentials = Credentials { authority: None, identity: None, token: Some(JoinToken::parse(token)) };
    let server = endpoint_of(server);
    credentials.offer(&server, SERVER).await.map(|()| server)
}

/// Compares this program with the release of `server`. Returns `None` too if the server does not tell its version.
///
/// The server is not verified, so the result is only advice.
pub async fn skew_with(server: &ServerUrl) -> Option<Skew> {
    let asking = async {
        let tls = tls::unverified_client_config(None).ok()?;
        let remote = RemoteBackend::new(endpoint_of(server), [(ANONYMOUS.to_owned(), tls)]);
        let response = remote.send(ANONYMOUS, http::Request::get("/version").body(Full::default()).ok()?).await.ok()?;
        let document: serde_json::Value = serde_json::from_slice(&read(response.into_body()).await.ok()?).ok()?;
        Skew::with_version(document["gitVersion"].as_str()?)
    };
    tokio::time::timeout(TIMEOUT, asking).await.ok()?
}

fn identity(files: &AgentFiles) -> Result<Option<Identity>> {
    let key = fs::read_if_exists(&files.at(&format!("{KUBELET}.key")))?;
    Ok(files.answer()?.zip(key).map(|(answer, key)| Identity { certificate: answer.kubelet, key }))
}

struct Credentials {
    /// Without one, the token verifies the server.
    authority: Option<String>,
    identity: Option<Identity>,
    token: Option<JoinToken>,
}

impl Credentials {
    async fn offer(&self, server: &Endpoint, path: &str) -> Result<(), JoinError> {
        let silence = || Status::new(Reason::Timeout, format!("no response from {}", server.authority()));
        let answer = tokio::time::timeout(TIMEOUT, self.send_empty(server, path)).await;
        answer.unwrap_or_else(|_| Err(JoinError::Unreachable(silence())))
    }

    /// Servers of every release authenticate a join request before they read it. So an empty one gets 400 if the
    /// credentials are good, and reserves no name.
    async fn send_empty(&self, server: &Endpoint, path: &str) -> Result<(), JoinError> {
        let authority = match &self.authority {
            Some(saved) => saved.clone(),
            None => {
                let token = self.token.as_ref().context("the CA certificate is missing: set --token to join again")?;
                fetch_authority(server, Route::Server, token).await?
            }
        };
        let tls = tls::client_config(&authority, self.identity.as_ref())?;
        let remote = RemoteBackend::new(server.clone(), [(ANONYMOUS.to_owned(), tls)]);

        let mut request = http::Request::post(path);
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {}", token.reveal()).into_bytes());
        }
        let response = remote.send(ANONYMOUS, request.body(Full::default())?).await.map_err(JoinError::Unreachable)?;
        let code = response.status();
        let body = read(response.into_body()).await.map_err(JoinError::Unreachable)?;

        let status = Status::from_wire(code.as_u16(), &body);
        match code {
            StatusCode::BAD_REQUEST => Ok(()),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                Err(JoinError::Final(anyhow!("{} rejects this machine: {}", server.authority(), status.message)))
            }
            _ => Err(JoinError::Unreachable(status)),
        }
    }
}
