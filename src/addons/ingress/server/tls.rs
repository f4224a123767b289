//! TLS with clients. The ClientHello is read first, because its server name decides whether to terminate.

use std::io;
use std::sync::{Arc, LazyLock};

use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::server::{Accepted, Acceptor, NoServerSessionStorage};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::StartHandshake;
use tokio_rustls::server::TlsStream;

use super::super::ciphers::Excluded;
use super::super::trust::{ClientValidation, self_signed};
use skiff_security::dynamic_certificate::DynamicCertificate;
use skiff_security::tls;

const HELLO_BYTES_MAX: usize = 64 << 10;

/// All connections without a client certificate share its session cache.
static DEFAULT: LazyLock<io::Result<ServerConfig>> = LazyLock::new(|| self_signed_config(tls::provider()));

pub struct Hello {
    accepted: Accepted,
    /// Everything that was read from the client.
    pub bytes: Vec<u8>,
}

impl Hello {
    pub async fn read(stream: &mut TcpStream) -> io::Result<Self> {
        let (mut acceptor, mut bytes) = (Acceptor::default(), Vec::with_capacity(2048));
        loop {
            let start = bytes.len();
            if start > HELLO_BYTES_MAX || stream.read_buf(&mut bytes).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let mut unread = &bytes[start..];
            while !unread.is_empty() && acceptor.read_tls(&mut unread)? > 0 {}
            if let Some(accepted) = acceptor.accept().map_err(|(error, _)| io::Error::other(error))? {
                return Ok(Self { accepted, bytes });
            }
        }
    }

    pub fn server_name(&self) -> String {
        self.accepted.client_hello().server_name().unwrap_or_default().to_ascii_lowercase()
    }

    pub async fn terminate(
        self,
        stream: TcpStream,
        certificate: Option<Arc<DynamicCertificate>>,
        validation: Option<&ClientValidation>,
        excluded: &Excluded,
        protocols: &[&str],
    ) -> io::Result<TlsStream<TcpStream>> {
        let certificate = certificate.map_or_else(self_signed, Ok)?;
        let mut config = match validation {
            Some(validation) => validation.config(excluded.provider(), certificate)?,
            None => config_for_everybody(excluded, certificate)?,
        };
        if !excluded.allows_resumption() {
            config.session_storage = Arc::new(NoServerSessionStorage {});
        }
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        StartHandshake::from_parts(self.accepted, stream).into_stream(Arc::new(config)).await
    }
}

fn config_for_everybody(excluded: &Excluded, certificate: Arc<DynamicCertificate>) -> io::Result<ServerConfig> {
    let default = DEFAULT.as_ref().map_err(|error| io::Error::other(error.to_string()))?;
    let mut config = match excluded.is_empty() {
        true => default.clone(),
        false => self_signed_config(excluded.provider())?,
    };
    config.session_storage = default.session_storage.clone();
    config.cert_resolver = certificate;
    Ok(config)
}

fn self_signed_config(provider: Arc<CryptoProvider>) -> io::Result<ServerConfig> {
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    Ok(builder.map_err(io::Error::other)?.with_no_client_auth().with_cert_resolver(self_signed()?))
}
