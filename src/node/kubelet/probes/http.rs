//! The HTTP client of probes and lifecycle hooks.
//!
//! Certificates are not verified, as upstream.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use rustls_pki_types::ServerName;
use tokio::time::{Instant, timeout_at};

use super::url;
use skiff_pod::spec::container::HttpHeader;
use skiff_transport::{resolver, secure};

/// Maximum size of a response body.
const BODY_BYTES_MAX: usize = 10 << 10;
const REDIRECTS_MAX: usize = 10;
/// A grace period may be longer than the clock can count.
const LIMIT_MAX: Duration = Duration::from_secs(365 * 86_400);
/// The body is given up so much before the request, so that its status is not lost.
const BODY_MARGIN: Duration = Duration::from_millis(10);
/// Headers with a default, which an empty value removes.
const DEFAULTED: [&str; 3] = ["Host", "User-Agent", "Accept"];

/// An HTTP request.
#[derive(Clone, Debug)]
pub struct Request {
    pub is_https: bool,
    pub host: String,
    pub port: u16,
    pub path: String,
    pub headers: Vec<HttpHeader>,
    pub user_agent: &'static str,
}

/// An HTTP response.
#[derive(Debug)]
pub struct Answer {
    pub code: u16,
    /// Empty if it is too long or broken. `Err` if it did not arrive in time.
    pub body: Result<String, String>,
}

#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("Get {url:?}: context deadline exceeded (Client.Timeout exceeded while awaiting headers)")]
    Timeout { url: String },
    #[error("Get {url:?}: {why}")]
    Failed { url: String, why: String },
}

impl HttpError {
    /// Whether an HTTPS request reached a server without TLS.
    pub(crate) fn is_plain_answer(&self) -> bool {
        matches!(self, Self::Failed { why, .. } if why == PLAIN_ANSWER)
    }
}

impl Request {
    pub fn url(&self) -> String {
        let scheme = if self.is_https { "https" } else { "http" };
        format!("{scheme}://{}{}", self.authority(), self.path)
    }

    /// Host and port.
    pub fn authority(&self) -> String {
        skiff_base::address::join_host_port(&self.host, self.port)
    }

    /// Sends the request and follows redirects on the same host, within `limit`.
    pub async fn send(mut self, limit: Duration) -> Result<Answer, HttpError> {
        let url = self.url();
        let deadline = Instant::now() + limit.min(LIMIT_MAX);
        let run = async {
            for _ in 0..REDIRECTS_MAX {
                let (answer, location) = self.once(deadline - BODY_MARGIN).await?;
                let location = location.filter(|_| matches!(answer.code, 301..=303 | 307 | 308));
                match location.and_then(|location| self.redirected(&location)) {
                    Some(next) => self = next,
                    None => return Ok(answer),
                }
            }
            Err(format!("stopped after {REDIRECTS_MAX} redirects"))
        };
        match timeout_at(deadline, run).await {
            Ok(done) => done.map_err(|why| HttpError::Failed { url, why }),
            Err(_) => Err(HttpError::Timeout { url }),
        }
    }

    async fn once(&self, body_deadline: Instant) -> Result<(Answer, Option<String>), String> {
        let address = self.authority();
        let tcp = resolver::connect(&self.host, self.port).await.map_err(|error| dial_error(&address, &error))?;
        if !self.is_https {
            return self.exchange(TokioIo::new(tcp), body_deadline).await;
        }
        let stream = secure(Arc::new(unverified()?), &self.host, tcp).await.map_err(|error| tls_error(&error))?;
        self.exchange(TokioIo::new(stream), body_deadline).await
    }

    async fn exchange<S>(&self, io: TokioIo<S>, body_deadline: Instant) -> Result<(Answer, Option<String>), String>
    where
        S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static,
    {
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(io).await.map_err(|error| error.to_string())?;
        let mut request = hyper::Request::get(url::escape(&self.path));
        let own = |name: &str| self.headers.iter().any(|header| header.name.eq_ignore_ascii_case(name));
        let has_host = |header: &HttpHeader| header.name.eq_ignore_ascii_case("Host") && !header.value.is_empty();
        if !self.headers.iter().any(has_host) {
            request = request.header("Host", self.authority());
        }
        for (name, value) in [("User-Agent", self.user_agent), ("Accept", "*/*"), ("Connection", "close")] {
            if !own(name) {
                request = request.header(name, value);
            }
        }
        let is_defaulted = |header: &HttpHeader| DEFAULTED.iter().any(|name| header.name.eq_ignore_ascii_case(name));
        for header in self.headers.iter().filter(|header| !header.value.is_empty() || !is_defaulted(header)) {
            request = request.header(&header.name, header.value.as_bytes());
        }
        let request = request.body(Empty::<Bytes>::new()).map_err(|error| error.to_string())?;
        let exchange = async {
            let response = sender.send_request(request).await.map_err(|error| error.to_string())?;
            let code = response.status().as_u16();
            let location = response.headers().get("Location").and_then(|value| value.to_str().ok()).map(str::to_owned);
            let body =
                match timeout_at(body_deadline, Limited::new(response.into_body(), BODY_BYTES_MAX).collect()).await {
                    Ok(Ok(body)) => Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned()),
                    // Many servers end a body by closing the connection, without the alert that TLS has for that.
                    Ok(Err(_)) => Ok(String::new()),
                    Err(_) => Err("timeout while reading the body".to_owned()),
                };
            Ok((Answer { code, body }, location))
        };
        tokio::pin!(exchange, connection);
        // Poll the connection too, which returns first if it fails.
        tokio::select! {
            done = &mut exchange => done,
            ended = &mut connection => match ended {
                Ok(()) => exchange.await,
                Err(error) => Err(error.to_string()),
            },
        }
    }

    /// The request after a redirect to `location`; `None` if it is another host.
    fn redirected(&self, location: &str) -> Option<Self> {
        let Some(absolute) = url::with_scheme(location, self.is_https) else {
            return Some(Self { path: url::resolve(&self.path, location), ..self.clone() });
        };
        let uri: hyper::Uri = absolute.parse().ok()?;
        let is_https = uri.scheme_str()? == "https";
        let host = uri.host()?.trim_matches(['[', ']']);
        (host == self.host).then(|| Self {
            is_https,
            port: uri.port_u16().unwrap_or(if is_https { 443 } else { 80 }),
            path: uri.path_and_query().map_or("/".to_owned(), ToString::to_string),
            ..self.clone()
        })
    }
}

/// Formats connection errors like Go.
pub fn dial_error(address: &str, error: &std::io::Error) -> String {
    let why = match error.kind() {
        std::io::ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
        std::io::ErrorKind::HostUnreachable => "connect: no route to host".to_owned(),
        std::io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
        _ => error.to_string(),
    };
    format!("dial tcp {address}: {why}")
}

/// Go's error for servers without TLS.
pub const PLAIN_ANSWER: &str = "http: server gave HTTP response to HTTPS client";

fn tls_error(error: &std::io::Error) -> String {
    match skiff_transport::tls_error(error) {
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => PLAIN_ANSWER.to_owned(),
        _ => error.to_string(),
    }
}

fn unverified() -> Result<rustls::ClientConfig, String> {
    let provider = skiff_security::tls::client_provider();
    let builder = rustls::ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let verifier = Arc::new(AnyServer(provider));
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

#[derive(Debug)]
struct AnyServer(Arc<rustls::crypto::CryptoProvider>);

impl rustls::client::danger::ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &rustls_pki_types::CertificateDer<'_>,
        _: &[rustls_pki_types::CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: rustls_pki_types::UnixTime,
    ) -> Result<rustls::client::danger::ServerCertVerified, rustls::Error> {
        Ok(rustls::client::danger::ServerCertVerified::assertion())
    }

    // Certificates are not verified, so signatures need not be either. Parsing the certificate would reject X.509 v1
    // and short keys.
    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &rustls_pki_types::CertificateDer<'_>,
        _: &rustls::DigitallySignedStruct,
    ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
        Ok(rustls::client::danger::HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &rustls_pki_types::CertificateDer<'_>,
        _: &rustls::DigitallySignedStruct,
    ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
        Ok(rustls::client::danger::HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// An X.509 v1 certificate, as created by `openssl x509 -req` without extensions.
    const VERSION_1: &str = "-----BEGIN CERTIFICATE-----
MIIBFzCBvwIUQA06mRq3X6pWC2YpJWJgnaVmLpUwCgYIKoZIzj0EAwIwDjEMMAoG
A1UEAwwDb2xkMCAXDTI2MTIxODE3MzAyNloYDzIxMjYxMTI0MTczMDI2WjAOMQww
CgYDVQQDDANvbGQwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAAQN1dQnqGZp2LGk
iDP38ZaU02209nLnt6PDyapPzn60W3t6t5MaAqK/86WE81ZwgLxBm/gwp1hlXFhD
fY5tDGLGMAoGCCqGSM49BAMCA0cAMEQCIFWTSL7QLSKMd3iUl/n4XF0yE5GgrAV9
+xYSL1RzTJdGAiAuSTDMRBcqXqdAS22l8OzmidfWlWE1cuoLqO+tvQL+zg==
-----END CERTIFICATE-----";

    const LIMIT: Duration = Duration::from_secs(10);

    async fn server() -> (TcpListener, Request) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (host, path) = ("127.0.0.1".to_owned(), "/".to_owned());
        (listener, Request { is_https: true, host, port, path, headers: Vec::new(), user_agent: "test" })
    }

    async fn answer(mut stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin) {
        let _ = stream.read(&mut [0; 1024]).await;
        stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
        let _ = stream.shutdown().await;
    }

    #[tokio::test]
    async fn a_server_may_have_a_certificate_of_version_1() {
        let (listener, request) = server().await;
        let key = rcgen::KeyPair::generate().unwrap().serialize_der();
        let key = PrivateKeyDer::try_from(key).unwrap();
        let key = rustls::crypto::ring::sign::any_supported_type(&key).unwrap();
        let chain = vec![CertificateDer::from_pem_slice(VERSION_1.as_bytes()).unwrap()];
        let resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
        for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
            let provider = skiff_security::tls::provider();
            let builder = rustls::ServerConfig::builder_with_provider(provider);
            let config = builder.with_protocol_versions(&[version]).unwrap().with_no_client_auth();
            let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.with_cert_resolver(resolver.clone())));
            let serving = async { answer(acceptor.accept(listener.accept().await.unwrap().0).await.unwrap()).await };
            let (response, ()) = tokio::join!(request.clone().send(LIMIT), serving);
            assert_eq!(response.unwrap().code, 204);
        }
    }

    #[tokio::test]
    async fn a_server_without_tls_is_detected() {
        let (listener, request) = server().await;
        let serving = async { answer(listener.accept().await.unwrap().0).await };
        let (response, ()) = tokio::join!(request.send(LIMIT), serving);
        assert!(response.unwrap_err().is_plain_answer());
    }

    /// Sends a request for `path`, answers each connection with the next response, and leaves the connections open.
    async fn converse(path: &str, responses: &[&str], limit: Duration) -> (Answer, Vec<String>) {
        let (listener, request) = server().await;
        let headers = vec![HttpHeader { name: "X-Empty".into(), value: String::new() }];
        let request = Request { is_https: false, path: path.into(), headers, ..request };
        let serving = async {
            let mut seen = Vec::new();
            for response in responses {
                let mut stream = listener.accept().await.unwrap().0;
                let mut head = [0; 1024];
                let len = stream.read(&mut head).await.unwrap();
                stream.write_all(response.as_bytes()).await.unwrap();
                seen.push((String::from_utf8_lossy(&head[..len]).into_owned(), stream));
            }
            seen
        };
        let (answer, seen) = tokio::join!(request.send(limit), serving);
        (answer.unwrap(), seen.into_iter().map(|(head, _)| head).collect())
    }

    #[tokio::test]
    async fn a_relative_redirect_is_followed() {
        let moved = "HTTP/1.1 302 Found\r\nLocation: login\r\nContent-Length: 0\r\n\r\n";
        let broken = "HTTP/1.1 500 Broken\r\nContent-Length: 0\r\n\r\n";
        let (answer, heads) = converse("/my app/", &[moved, broken], LIMIT).await;
        assert_eq!(answer.code, 500);
        assert!(heads[1].starts_with("GET /my%20app/login ") && heads[1].contains("x-empty:"), "{heads:?}");
    }

    #[tokio::test]
    async fn a_body_that_is_no_http_keeps_its_status() {
        let garbled = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nno size\r\n";
        let (answer, _) = converse("/", &[garbled], LIMIT).await;
        assert!(answer.code == 200 && answer.body.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_does_not_arrive_in_time_is_an_error_that_keeps_its_status() {
        let (_listener, request) = server().await;
        // In memory, so that the paused clock advances only when both sides wait.
        let (near, mut far) = tokio::io::duplex(1024);
        let serving = async {
            let _ = far.read(&mut [0; 1024]).await;
            far.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nok").await.unwrap();
        };
        let (done, ()) = tokio::join!(request.exchange(TokioIo::new(near), Instant::now() + LIMIT), serving);
        let (answer, _) = done.unwrap();
        assert!(answer.code == 200 && answer.body.is_err(), "{answer:?}");
    }
}
