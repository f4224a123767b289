//! TLS with clients. The ClientHello is read first, because its server name decides whether to terminate.

use std::io;
use std::sync::{Arc, LazyLock};

use rustls::ServerConfig;
use rustls::server::{Accepted, Acceptor};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::StartHandshake;
use tokio_rustls::server::TlsStream;

use super::super::trust::{ClientValidation, self_signed};
use skiff_security::dynamic_certificate::DynamicCertificate;
use skiff_security::tls;

const HELLO_BYTES_MAX: usize = 64 << 10;

/// Has the self-signed certificate. Its clones share one session cache.
static DEFAULT: LazyLock<Result<ServerConfig, Box<dyn std::error::Error + Send + Sync>>> = LazyLock::new(|| {
    let builder = ServerConfig::builder_with_provider(tls::provider()).with_safe_default_protocol_versions()?;
    Ok(builder.with_no_client_auth().with_cert_resolver(self_signed()?))
});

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

    /// The cipher suites of TLS 1.3 have a range of their own.
    pub fn offers_version_13(&self) -> bool {
        self.accepted.client_hello().cipher_suites().iter().any(|suite| u16::from(*suite) >> 8 == 0x13)
    }

    pub async fn terminate(
        self,
        stream: TcpStream,
        certificate: Option<Arc<DynamicCertificate>>,
        validation: Option<&ClientValidation>,
        protocols: &[&str],
    ) -> io::Result<TlsStream<TcpStream>> {
        let mut config = DEFAULT.as_ref().map_err(|error| io::Error::other(error.to_string()))?.clone();
        match (certificate, validation) {
            (certificate, Some(validation)) => config = validation.config(certificate.map_or_else(self_signed, Ok)?)?,
            (Some(certificate), None) => config.cert_resolver = certificate,
            (None, None) => (),
        }
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        StartHandshake::from_parts(self.accepted, stream).into_stream(Arc::new(config)).await
    }
}
