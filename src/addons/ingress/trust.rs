//! Whom the proxy trusts in TLS: verification of backends and of clients.
//!
//! Each setting has a digest of its content. Connections outlive routing tables, and remember by it how they were
//! verified.

use std::io;
use std::sync::{Arc, LazyLock, OnceLock};

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::server::NoServerSessionStorage;
use rustls::{CertificateError, ClientConfig, ServerConfig};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::ciphers::Excluded;
use skiff_security::Identity;
use skiff_security::dynamic_certificate::DynamicCertificate;
use skiff_security::tls::{self, ChainVerifier, Roots};

pub type Fingerprint = [u8; 16];

static SYSTEM_ROOTS: LazyLock<Result<Arc<Bundle>, String>> =
    LazyLock::new(|| tls::system_roots().map(Bundle::new).map_err(|error| error.to_string()));

static SELF_SIGNED: LazyLock<Result<Arc<DynamicCertificate>, String>> = LazyLock::new(|| {
    let make = || {
        let key = skiff_security::keys::generate()?;
        let certificate = rcgen::CertificateParams::new(["default.ingress.invalid".to_owned()])?.self_signed(&key)?;
        Ok(Identity { certificate: certificate.pem(), key: key.serialize_pem() })
    };
    let identity = make().map_err(|error: rcgen::Error| error.to_string())?;
    DynamicCertificate::new(identity).map_err(|error| error.to_string())
});

/// How to connect to a backend with TLS.
pub struct BackendTls {
    pub id: Fingerprint,
    pub server_name: String,
    authorities: Authorities,
    /// Host names and URIs, one of which the certificate needs in place of the server name.
    alt_names: Vec<String>,
    client: Option<Arc<DynamicCertificate>>,
    config: OnceLock<ClientConfig>,
}

#[derive(Clone)]
pub enum Authorities {
    /// Certificates are not verified.
    Any,
    System,
    Listed(Arc<Bundle>),
}

/// CA certificates, shared by all that list the same ones.
pub struct Bundle {
    id: Fingerprint,
    pem: String,
    roots: OnceLock<Arc<Roots>>,
}

/// The certificates that a listener requests from clients.
pub struct ClientValidation {
    pub id: Fingerprint,
    bundle: Arc<Bundle>,
    /// Whether clients without a valid certificate are admitted too.
    is_optional: bool,
}

/// What a TLSOption of Traefik demands of a handshake.
#[derive(Default)]
pub struct TlsOptions {
    pub validation: Option<Arc<ClientValidation>>,
    pub excluded: Excluded,
    /// A server name without a certificate is refused.
    pub needs_known_name: bool,
    /// The options are not understood, so no client passes.
    pub is_closed: bool,
}

impl TlsOptions {
    pub(crate) fn required_client(&self) -> Option<Fingerprint> {
        self.validation.as_ref().map(|validation| validation.id)
    }

    /// `passed` is the validation of a handshake, which may have been for another host.
    pub(crate) fn admits(&self, passed: Option<Fingerprint>) -> bool {
        !self.is_closed && self.required_client().is_none_or(|required| passed == Some(required))
    }
}

impl Bundle {
    pub fn new(pem: String) -> Arc<Self> {
        Arc::new(Self { id: fingerprint([&pem]), pem, roots: OnceLock::new() })
    }

    fn roots(&self) -> Arc<Roots> {
        self.roots.get_or_init(|| Arc::new(Roots::readable(&self.pem))).clone()
    }
}

impl BackendTls {
    pub fn new(
        server_name: &str,
        authorities: Authorities,
        alt_names: Vec<String>,
        client: Option<Arc<DynamicCertificate>>,
    ) -> Arc<Self> {
        let trusted: &[u8] = match &authorities {
            Authorities::Any => b"any",
            Authorities::System => b"system",
            Authorities::Listed(bundle) => &bundle.id,
        };
        let shown = client.as_ref().map(|client| client.identity().certificate).unwrap_or_default();
        let parts = [server_name.as_bytes(), trusted, shown.as_bytes()];
        let id = fingerprint(parts.into_iter().chain(alt_names.iter().map(String::as_bytes)));
        Arc::new(Self { id, server_name: server_name.into(), authorities, alt_names, client, config: OnceLock::new() })
    }

    pub fn config(&self) -> io::Result<ClientConfig> {
        if let Some(config) = self.config.get() {
            return Ok(config.clone());
        }
        let mut config = tls::unverified_client_config(None).map_err(io::Error::other)?;
        let roots = match &self.authorities {
            Authorities::Any => None,
            Authorities::System => Some(system_roots()?),
            Authorities::Listed(bundle) => Some(bundle.roots()),
        };
        if let Some(roots) = roots {
            let verifier = BackendVerifier { roots, alt_names: self.alt_names.clone() };
            config.dangerous().set_certificate_verifier(Arc::new(verifier));
        }
        if let Some(client) = &self.client {
            config.client_auth_cert_resolver = client.clone();
        }
        Ok(self.config.get_or_init(|| config).clone())
    }
}

impl ClientValidation {
    pub fn new(bundle: Arc<Bundle>, is_optional: bool) -> Arc<Self> {
        Arc::new(Self { id: fingerprint([&bundle.id[..], &[is_optional.into()]]), bundle, is_optional })
    }

    pub fn config(
        &self,
        provider: Arc<CryptoProvider>,
        certificate: Arc<DynamicCertificate>,
    ) -> io::Result<ServerConfig> {
        if self.is_optional {
            let authorities = tls::certificates(&self.bundle.pem).map_err(io::Error::other)?;
            let config = tls::server_config_with(provider, certificate, &Vec::from_iter(&authorities));
            return config.map(Arc::unwrap_or_clone).map_err(io::Error::other);
        }
        let verifier = ChainVerifier::of(self.bundle.roots()).map_err(io::Error::other)?;
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_cert_resolver(certificate);
        // A resumed session would skip the verification.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(config)
    }
}

/// Returns the certificate for hosts that have no other.
pub fn self_signed() -> io::Result<Arc<DynamicCertificate>> {
    SELF_SIGNED.clone().map_err(io::Error::other)
}

pub fn fingerprint(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Fingerprint {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update((part.as_ref().len() as u64).to_le_bytes());
        hasher.update(part);
    }
    let digest = hasher.finalize();
    std::array::from_fn(|index| digest[index])
}

/// Reads the system's CA certificates while the process still may. They are parsed when a backend needs them.
pub fn read_system_roots() {
    LazyLock::force(&SYSTEM_ROOTS);
}

fn system_roots() -> io::Result<Arc<Roots>> {
    SYSTEM_ROOTS.as_ref().map(|bundle| bundle.roots()).map_err(|error| io::Error::other(error.clone()))
}

#[derive(Debug)]
struct BackendVerifier {
    roots: Arc<Roots>,
    alt_names: Vec<String>,
}

impl ServerCertVerifier for BackendVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.roots.verify_server(leaf, between, now)?;
        let has_name = |name: &String| match ServerName::try_from(name.as_str()) {
            Ok(host) => tls::verify_name(leaf, &host).is_ok(),
            Err(_) => has_literal_name(leaf, name),
        };
        if self.alt_names.is_empty() {
            tls::verify_name(leaf, name)?;
        } else if !self.alt_names.iter().any(has_name) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    skiff_security::verify_handshake_signatures!();
}

/// Whether a certificate lists exactly this URI or wildcard name.
fn has_literal_name(der: &[u8], name: &str) -> bool {
    let Ok((_, certificate)) = X509Certificate::from_der(der) else { return false };
    let Ok(Some(extension)) = certificate.subject_alternative_name() else { return false };
    let wanted = if name.starts_with('*') { GeneralName::DNSName(name) } else { GeneralName::URI(name) };
    extension.value.general_names.contains(&wanted)
}
