//! Verifies signatures of handshakes and of certificates. Unlike rustls, it also takes keys from certificates that the
//! public web forbids, such as those of X.509 version 1.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved};
use rustls_pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::curves::ALGORITHMS;
use crate::der;

/// Verifies that the peer of a TLS 1.2 handshake has the key of `certificate`.
pub fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let offered = ALGORITHMS.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let (_, algorithms) = offered.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    verify(algorithms, &public_key(certificate)?, message, signed.signature())?;
    Ok(HandshakeSignatureValid::assertion())
}

/// Verifies that the peer of a TLS 1.3 handshake has the key of `certificate`.
pub fn verify_tls13_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    verify_tls13_signature_with_raw_key(message, &public_key(certificate)?, signed, &ALGORITHMS)
}

/// Verifies that the key of `issuer` signed `certificate`.
pub(super) fn verify_issuer(
    certificate: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
) -> Result<(), CertificateError> {
    let named = der::elements(certificate.as_raw()).and_then(|parts| der::content(parts.get(1)?));
    let named = named.ok_or(CertificateError::BadEncoding)?;
    let algorithms: Vec<_> = ALGORITHMS.all.iter().copied().filter(|it| *it.signature_alg_id() == *named).collect();
    if algorithms.is_empty() {
        return Err(CertificateError::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id: named.to_vec(),
            supported_algorithms: ALGORITHMS.all.iter().map(|it| it.signature_alg_id()).collect(),
        });
    }
    let body: &[u8] = certificate.tbs_certificate.as_ref();
    verify(&algorithms, issuer.public_key().raw, body, &certificate.signature_value.data)
}

pub(super) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(CertificateError::BadEncoding),
    }
}

pub(super) fn public_key(
    certificate: &CertificateDer<'_>,
) -> Result<SubjectPublicKeyInfoDer<'static>, CertificateError> {
    match ParsedCertificate::try_from(certificate) {
        Ok(parsed) => Ok(parsed.subject_public_key_info()),
        Err(_) => Ok(parse(certificate)?.public_key().raw.to_vec().into()),
    }
}

/// Verifies with that one of `algorithms` which is for the kind of `public_key`, a SubjectPublicKeyInfo.
fn verify(
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    public_key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> Result<(), CertificateError> {
    let parts = der::elements(public_key).ok_or(CertificateError::BadEncoding)?;
    let contents: Vec<_> = parts.into_iter().map(der::content).collect();
    // The first byte of a bit string counts its unused bits.
    let [Some(kind), Some([0, key @ ..])] = contents[..] else { return Err(CertificateError::BadEncoding) };

    let algorithm = algorithms.iter().find(|it| *it.public_key_alg_id() == *kind);
    match algorithm.map(|algorithm| algorithm.verify_signature(key, message, signature)) {
        Some(Ok(())) => Ok(()),
        _ => Err(CertificateError::BadSignature),
    }
}
