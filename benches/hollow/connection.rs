//! Client certificates, and requests over one HTTP/2 connection.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use h2::RecvStream;
use h2::client::SendRequest;
use http::{Method, Request, StatusCode};
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use rustls::client::Resumption;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpSocket;
use tokio_rustls::TlsConnector;

use crate::{Config, Fleet};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The flow-control windows of an agent.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// Of all clients: the server tells them apart by their certificates.
    key: KeyPair,
    roots: Arc<RootCertStore>,
}

#[derive(Clone)]
pub struct Connection {
    requests: SendRequest<Bytes>,
    fleet: Arc<Fleet>,
}

pub struct Response {
    pub status: StatusCode,
    body: RecvStream,
    fleet: Arc<Fleet>,
}

impl Authority {
    pub fn read(config: &Config) -> Result<Self> {
        let read = |path| std::fs::read_to_string(path).with_context(|| format!("cannot read {path:?}"));
        let key = KeyPair::from_pem(&read(&config.client_ca_key)?)?;
        let issuer = Issuer::from_ca_cert_pem(&read(&config.client_ca)?, key)?;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(read(&config.server_ca)?.as_bytes())?)?;
        Ok(Self { issuer, key: skiff_security::keys::generate()?, roots: Arc::new(roots) })
    }

    pub fn client(&self, user: &str, group: Option<&str>) -> Result<TlsConnector> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, user);
        group.into_iter().for_each(|group| params.distinguished_name.push(DnType::OrganizationName, group));
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(&self.key, &self.issuer)?;

        let key = PrivatePkcs8KeyDer::from(self.key.serialize_der());
        let mut config = ClientConfig::builder_with_provider(skiff_security::tls::provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(self.roots.clone())
            .with_client_auth_cert(vec![certificate.der().clone()], key.into())?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config).into())
    }
}

impl Connection {
    /// Also returns the future that drives the connection, and ends with it.
    pub async fn open(
        fleet: &Arc<Fleet>,
        source: Ipv4Addr,
        tls: &TlsConnector,
    ) -> Result<(Self, impl Future<Output = Result<(), h2::Error>> + use<>)> {
        let server = fleet.config.server;
        let socket = TcpSocket::new_v4()?;
        socket.bind(SocketAddr::from((source, 0)))?;
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, socket.connect(server)).await??;
        stream.set_nodelay(true)?;

        let stream = tls.connect(server.ip().into(), stream).await?;
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(STREAM_WINDOW_BYTES).initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let (requests, driver) = builder.handshake(stream).await?;
        Ok((Self { requests, fleet: fleet.clone() }, driver))
    }

    /// Sends a request, and again after each 429.
    pub async fn send(&self, method: Method, path: &str, body: &str) -> Result<Response> {
        let content_type = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        loop {
            // Upstream's clients do not ask for compression inside a cluster.
            let encoding = if path.contains("skiffSync") { "gzip" } else { "identity" };
            let request = Request::builder()
                .method(method.clone())
                .uri(format!("https://{}{path}", self.fleet.config.server))
                .header("user-agent", "kubelet")
                .header("content-type", content_type)
                .header("accept-encoding", encoding)
                .body(())?;
            let (response, mut upload) = self.requests.clone().ready().await?.send_request(request, body.is_empty())?;
            if !body.is_empty() {
                upload.send_data(Bytes::copy_from_slice(body.as_bytes()), true)?;
            }
            let (head, body) = response.await?.into_parts();
            let response = Response { status: head.status, body, fleet: self.fleet.clone() };
            if head.status != StatusCode::TOO_MANY_REQUESTS {
                return Ok(response);
            }

            let secs = head.headers.get("retry-after").and_then(|secs| secs.to_str().ok()?.parse().ok());
            self.fleet.counters.throttled.add(1);
            self.fleet.counters.throttled_without_retry_after.add(secs.is_none().into());
            response.bytes().await?;
            tokio::time::sleep(Duration::from_secs(secs.unwrap_or(1))).await;
        }
    }

    /// The body of a successful response; `None` for NotFound and AlreadyExists.
    pub async fn call(&self, method: Method, path: &str, body: &str) -> Result<Option<Vec<u8>>> {
        let response = self.send(method.clone(), path, body).await?;
        let status = response.status;
        let bytes = response.bytes().await?;
        match status {
            _ if status.is_success() => Ok(Some(bytes)),
            StatusCode::NOT_FOUND => Ok(None),
            StatusCode::CONFLICT if method == Method::POST => Ok(None),
            _ => bail!("{method} {path}: {status}: {}", String::from_utf8_lossy(&bytes)),
        }
    }
}

impl Response {
    pub async fn chunk(&mut self) -> Result<Option<Bytes>> {
        let Some(chunk) = self.body.data().await.transpose()? else { return Ok(None) };
        self.body.flow_control().release_capacity(chunk.len())?;
        self.fleet.counters.received_bytes.add(chunk.len() as i64);
        Ok(Some(chunk))
    }

    pub async fn bytes(mut self) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        while let Some(chunk) = self.chunk().await? {
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }
}
