//! TLS configurations. They accept the certificates and keys that Go accepts: see [`chain`] and [`curves`].
//!
//! The server requests a client certificate, but accepts any: the certificate is verified for each request, so that an
//! invalid one is answered with 401 instead of a failed handshake. Clients must prove possession of the key.

mod chain;
mod curves;
mod link;
mod name_constraints;
mod policies;
mod signature;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WantsClientCert};
use rustls::crypto::CryptoProvider;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ConfigBuilder, DistinguishedName, InconsistentKeys, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};

pub use self::chain::{Roots, verify_name};
pub use self::curves::{ALGORITHMS, is_es512_signature};
use self::link::Purpose;
pub use self::signature::{verify_tls12_signature, verify_tls13_signature};
use super::dynamic_certificate::DynamicCertificate;
use super::{Identity, SecurityError};

/// In order of preference.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// CA bundles of the common distributions.
const SYSTEM_BUNDLES: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The CA certificates of the system in PEM.
pub fn system_roots() -> Result<String, SecurityError> {
    let bundle = SYSTEM_BUNDLES.iter().find_map(|path| std::fs::read_to_string(path).ok());
    bundle.ok_or(SecurityError::NoSystemRoots)
}

pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        signature_verification_algorithms: *ALGORITHMS,
        key_provider: &curves::Keys,
        ..ring_provider()
    })
}

#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but aws-lc would be a second library of its kind"
)]
fn ring_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Also offers the key exchange on P-521. Servers do without: it is slow, and clients have others.
pub fn client_provider() -> Arc<CryptoProvider> {
    let mut provider = Arc::unwrap_or_clone(provider());
    provider.kx_groups.push(&curves::P521Group);
    Arc::new(provider)
}

/// Configuration of a server that requests client certificates of `authorities`, without verifying them.
pub fn server_config(
    serving: Arc<DynamicCertificate>,
    authorities: &[&CertificateDer<'static>],
) -> Result<Arc<ServerConfig>, SecurityError> {
    server_config_with(provider(), serving, authorities)
}

/// As [`server_config`], with only the algorithms of `provider`.
pub fn server_config_with(
    provider: Arc<CryptoProvider>,
    serving: Arc<DynamicCertificate>,
    authorities: &[&CertificateDer<'static>],
) -> Result<Arc<ServerConfig>, SecurityError> {
    let verifier = UnverifiedClient { hints: hints(authorities) };
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(serving);
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    Ok(Arc::new(config))
}

/// Configuration of a client that trusts `authority_pem` and authenticates with the current certificate of `current`.
pub fn client_config_as(authority_pem: &str, current: Arc<DynamicCertificate>) -> Result<ClientConfig, SecurityError> {
    let builder = client_builder(ServerTrust::Roots(Roots::from_pem(authority_pem)?))?;
    let mut config = builder.with_client_cert_resolver(current);
    // A resumed session would keep the certificate of its first connection.
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Configuration of a client that trusts `authority_pem` and authenticates with `identity`, if there is one.
pub fn client_config(authority_pem: &str, identity: Option<&Identity>) -> Result<ClientConfig, SecurityError> {
    with_identity(client_builder(ServerTrust::Roots(Roots::from_pem(authority_pem)?))?, identity)
}

/// Configuration of a client that accepts any server certificate. For proxied requests to pods and services, and for
/// joining with a token that contains no CA hash.
pub fn unverified_client_config(identity: Option<&Identity>) -> Result<ClientConfig, SecurityError> {
    with_identity(client_builder(ServerTrust::Any)?, identity)
}

fn client_builder(trust: ServerTrust) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, SecurityError> {
    let builder = ClientConfig::builder_with_provider(client_provider()).with_safe_default_protocol_versions()?;
    Ok(builder.dangerous().with_custom_certificate_verifier(Arc::new(trust)))
}

fn with_identity(
    builder: ConfigBuilder<ClientConfig, WantsClientCert>,
    identity: Option<&Identity>,
) -> Result<ClientConfig, SecurityError> {
    Ok(match identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified(identity)?))),
        None => builder.with_no_client_auth(),
    })
}

/// Verifies client certificates of one authority. In a handshake, it requires one.
#[derive(Debug)]
pub struct ChainVerifier {
    roots: Arc<Roots>,
    hints: Vec<DistinguishedName>,
    is_mandatory: bool,
}

impl ChainVerifier {
    pub fn new(anchors: &[CertificateDer<'static>]) -> Result<Self, SecurityError> {
        Self::of(Arc::new(Roots::new(anchors.iter().cloned())))
    }

    pub fn of(roots: Arc<Roots>) -> Result<Self, SecurityError> {
        if roots.is_empty() {
            return Err(SecurityError::damaged("the client authority", "it has no readable certificate"));
        }
        Ok(Self { hints: roots.subjects(), roots, is_mandatory: true })
    }

    /// Also completes handshakes without a certificate, but none with an invalid one.
    pub fn allow_unauthenticated(self) -> Self {
        Self { is_mandatory: false, ..self }
    }

    /// Verifies that the authority signed the first certificate of `chain` for clients, and that it is valid at
    /// `now_secs`. The others are intermediate certificates.
    pub fn accepts(&self, chain: &[CertificateDer<'_>], now_secs: i64) -> Result<(), rustls::Error> {
        self.accepts_until(chain, now_secs).map(drop)
    }

    /// Like [`Self::accepts`], and returns the last second for which that holds: an issuer may expire first.
    pub fn accepts_until(&self, chain: &[CertificateDer<'_>], now_secs: i64) -> Result<i64, rustls::Error> {
        let Some((leaf, between)) = chain.split_first() else { return Err(rustls::Error::NoCertificatesPresented) };
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(now_secs.max(0) as u64));
        self.roots.verify(leaf, between, Purpose::Client, now)
    }
}

/// The methods with which every verifier checks that the peer has the key of its certificate.
#[macro_export]
macro_rules! verify_handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            $crate::tls::verify_tls12_signature(message, certificate, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            $crate::tls::verify_tls13_signature(message, certificate, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            $crate::tls::ALGORITHMS.supported_schemes()
        }
    };
}

impl ClientCertVerifier for ChainVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.roots.verify(leaf, between, Purpose::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    verify_handshake_signatures!();
}

/// Accepts every certificate whose key the client has.
#[derive(Debug)]
struct UnverifiedClient {
    hints: Vec<DistinguishedName>,
}

impl ClientCertVerifier for UnverifiedClient {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        _leaf: &CertificateDer<'_>,
        _between: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    verify_handshake_signatures!();
}

/// Which certificates a client accepts. The server always has to prove that it has the key.
#[derive(Debug)]
enum ServerTrust {
    Any,
    Roots(Roots),
}

impl ServerCertVerifier for ServerTrust {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Self::Roots(roots) = self {
            roots.verify_server(leaf, between, now)?;
            verify_name(leaf, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    verify_handshake_signatures!();
}

fn hints(authorities: &[&CertificateDer<'static>]) -> Vec<DistinguishedName> {
    // An unreadable certificate fails where it is used for verification.
    Roots::new(authorities.iter().map(|authority| (*authority).clone())).subjects()
}

/// The certificate and key for rustls. Fails if they do not match.
pub(super) fn certified(identity: &Identity) -> Result<CertifiedKey, SecurityError> {
    let supported = "expected RSA with 2048, 3072 or 4096 bits, ECDSA with P-256, P-384 or P-521, or Ed25519";
    let key = provider().key_provider.load_private_key(key(&identity.key)?);
    let key = key.map_err(|_| SecurityError::damaged("a private key", supported))?;
    let certified = CertifiedKey::new(certificates(&identity.certificate)?, key);

    let public_key = signature::public_key(certified.end_entity_cert()?).map_err(rustls::Error::from)?;
    if certified.key.public_key().as_deref() != Some(&*public_key) {
        return Err(rustls::Error::from(InconsistentKeys::KeyMismatch).into());
    }
    Ok(certified)
}

pub fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, SecurityError> {
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|error| SecurityError::damaged("a certificate", error))
}

fn key(pem: &str) -> Result<PrivateKeyDer<'static>, SecurityError> {
    let labelled = PrivateKeyDer::from_pem_slice(pem.as_bytes());
    let labelled = labelled.map_err(|error| SecurityError::damaged("a private key", error))?;
    // Go tells the format by the content, so a wrong label goes unnoticed elsewhere.
    Ok(PrivateKeyDer::try_from(labelled.secret_der().to_vec()).unwrap_or(labelled))
}
