//! The certificates in the file of a certificate authority.
//!
//! The first one signs. It may be followed by its parents, by a cross-signed copy of itself, and by authorities that
//! it replaced. Parents do not authenticate clients: a company's root also signs for others than this cluster.

use rcgen::KeyPair;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, ParsedExtension, X509Certificate};

use super::der;
use super::keys::KeyError;

/// Why a certificate and a key are not a certificate authority.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthorityError {
    #[error("expected certificates in PEM format")]
    Format,
    #[error("the first certificate is not a CA: it needs basicConstraints CA:TRUE and the key usage keyCertSign")]
    NotAuthority,
    #[error("the key does not belong to the first certificate")]
    KeyMismatch,
    #[error(transparent)]
    Key(#[from] KeyError),
}

pub(super) struct Bundle {
    pub signer: CertificateDer<'static>,
    /// The signer's subject in DER.
    pub subject: Vec<u8>,
    pub since_secs: i64,
    pub ends_secs: i64,
    /// The certificates that authenticate clients.
    pub anchors: Vec<CertificateDer<'static>>,
    /// The certificates that are not self-signed, in PEM. They follow every issued certificate.
    pub intermediates: String,
}

impl Bundle {
    pub fn parse(pem: &str, key: &KeyPair) -> Result<Self, AuthorityError> {
        let encoded: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let encoded = encoded.map_err(|_| AuthorityError::Format)?;
        let parsed: Option<Vec<_>> = encoded.iter().map(|der| Some((der, parse(der)?))).collect();
        let parsed = parsed.ok_or(AuthorityError::Format)?;
        let (signer, first) = parsed.first().ok_or(AuthorityError::Format)?;
        if !first.is_ca() || matches!(first.key_usage(), Ok(Some(usage)) if !usage.value.key_cert_sign()) {
            return Err(AuthorityError::NotAuthority);
        }
        if *first.public_key().subject_public_key.data != *key.public_key_raw() {
            return Err(AuthorityError::KeyMismatch);
        }
        let mut keys = std::collections::HashSet::new();
        let distinct: Vec<_> = parsed.iter().filter(|(_, it)| keys.insert(it.public_key().raw)).collect();
        let is_parent = |parent: &X509Certificate<'_>| {
            distinct.iter().any(|(_, child)| !is_root(child) && child.issuer().as_raw() == parent.subject().as_raw())
        };
        let others = distinct.iter().skip(1).filter(|(_, it)| !is_parent(it)).map(|(der, _)| *der);
        // OpenSSL follows the first issuer that it finds, and clients with the old CA need the cross-signed copy.
        let copy_at = (1..parsed.len()).find(|at| parsed[*at].1.public_key().raw == first.public_key().raw);
        let (own, replaced) = parsed.split_at(copy_at.unwrap_or(parsed.len()));
        Ok(Self {
            signer: (*signer).clone(),
            subject: first.subject().as_raw().to_vec(),
            since_secs: first.validity().not_before.timestamp(),
            ends_secs: first.validity().not_after.timestamp(),
            anchors: std::iter::once(*signer).chain(others).cloned().collect(),
            intermediates: replaced
                .iter()
                .chain(own)
                .filter(|(_, it)| !is_root(it))
                .map(|(it, _)| der::pem(it))
                .collect(),
        })
    }

    /// The signer's subjectKeyIdentifier.
    pub fn key_id(&self) -> Option<Vec<u8>> {
        parse(&self.signer)?.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
            _ => None,
        })
    }

    /// Whether the signer issued `certificate`.
    pub(crate) fn has_issued(&self, certificate: &[u8]) -> bool {
        parse(certificate).zip(parse(&self.signer)).is_some_and(|(leaf, signer)| {
            leaf.issuer().as_raw() == self.subject && leaf.verify_signature(Some(signer.public_key())).is_ok()
        })
    }
}

pub(super) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

fn is_root(certificate: &X509Certificate<'_>) -> bool {
    certificate.issuer().as_raw() == certificate.subject().as_raw()
}
