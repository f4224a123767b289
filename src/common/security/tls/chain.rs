//! Decides whether a certificate is trusted, and for which names, by the rules of Go's `crypto/x509`.
//!
//! webpki has no say about chains. It refuses what is common inside clusters: a trusted certificate that is the peer's
//! own, a peer's certificate with `CA:TRUE`, X.509 version 1. And it takes every trusted certificate for an authority
//! that never expires. `tests/upstream/x509` compares the verdicts with Go's.

use std::sync::Arc;

use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DistinguishedName, Error, OtherError};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::prelude::{GeneralName, X509Certificate};

use super::link::{Link, Origin, Purpose};
use super::signature::{parse, verify_issuer};
use super::{name_constraints, policies};
use crate::{SecurityError, x509};

/// Certificates between the peer's and a trusted one, as in webpki.
const INTERMEDIATES_MAX: usize = 6;
/// Certificates that are read of those that a peer sends with its own.
const OFFERED_MAX: usize = 100;
/// Issuers that are tried for one peer.
const ATTEMPTS_MAX: usize = 1_000;
/// Signatures that are verified for one peer, as in Go.
const SIGNATURES_MAX: usize = 100;

/// Trusted certificates: authorities, and the peers' own.
#[derive(Debug)]
pub struct Roots {
    certificates: Vec<Root>,
}

#[derive(Debug)]
struct Root {
    subject: DistinguishedName,
    der: CertificateDer<'static>,
}

/// The refusals that rustls has no variant for.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("a CA of the chain may not sign for one of the names")]
    NameConstraintViolation,
    #[error("the chain lacks a certificate policy that one of its CAs requires")]
    PolicyViolation,
    #[error("the certificates form too many candidate chains")]
    TooManyCandidates,
}

/// The search for a chain from a peer's certificate to a trusted one.
struct Search<'a> {
    /// The trusted ones first.
    issuers: &'a [Link<'a>],
    /// The chain so far, from the peer's certificate on.
    chain: Vec<&'a Link<'a>>,
    attempts_left: usize,
    signatures_left: usize,
}

impl Roots {
    /// Leaves out what cannot be parsed, as Go does: one odd certificate must not disable a whole bundle.
    pub fn new(certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> Self {
        let readable = certificates.into_iter().filter_map(|der| {
            let subject = parse(&der).ok()?.subject().as_raw().to_vec().into();
            Some(Root { subject, der })
        });
        Self { certificates: readable.collect() }
    }

    /// The readable certificates in `pem`.
    pub fn readable(pem: &str) -> Self {
        Self::new(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten())
    }

    /// Like [`Self::readable`], but fails if `pem` has only damaged certificates.
    pub(super) fn from_pem(pem: &str) -> Result<Self, SecurityError> {
        let roots = Self::readable(pem);
        if roots.is_empty() && !super::certificates(pem)?.is_empty() {
            return Err(SecurityError::damaged("a certificate", "it cannot be parsed"));
        }
        Ok(roots)
    }

    pub fn is_empty(&self) -> bool {
        self.certificates.is_empty()
    }

    /// Verifies that `leaf` is trusted for servers at `now`. Its names are left to [`verify_name`].
    pub fn verify_server(
        &self,
        leaf: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.verify(leaf, between, Purpose::Server, now).map(drop)
    }

    pub(super) fn subjects(&self) -> Vec<DistinguishedName> {
        self.certificates.iter().map(|root| root.subject.clone()).collect()
    }

    /// Returns the last second in which all certificates of the chain are valid.
    pub(super) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<i64, Error> {
        let own = Link::new(leaf, Origin::Peer, purpose, now)?;
        if let Some(defect) = own.defect {
            return Err(defect.into());
        }
        if self.certificates.iter().any(|root| root.der == *leaf) {
            return Ok(ends_secs(&[&own.certificate]));
        }

        let offered = between.iter().take(OFFERED_MAX);
        let offered: Vec<_> = offered.flat_map(|der| Link::new(der, Origin::Peer, purpose, now)).collect();
        // A system's bundle has too many certificates to parse them for each handshake.
        let named: Vec<_> = offered.iter().chain([&own]).map(|link| link.certificate.issuer().as_raw()).collect();
        let roots = self.certificates.iter().filter(|root| named.contains(&root.subject.as_ref()));
        let mut issuers: Vec<_> = roots.flat_map(|root| Link::new(&root.der, Origin::Trusted, purpose, now)).collect();
        issuers.extend(offered);

        let mut search = Search {
            issuers: &issuers,
            chain: vec![&own],
            attempts_left: ATTEMPTS_MAX,
            signatures_left: SIGNATURES_MAX,
        };
        Ok(search.find_issuer(&own.certificate)?)
    }
}

/// Verifies that `leaf` has `name` among its subject alternative names. As in Go, the common name does not count.
pub fn verify_name(leaf: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), Error> {
    let strict = ParsedCertificate::try_from(leaf).and_then(|parsed| verify_server_name(&parsed, name));
    let Err(refusal) = strict else { return Ok(()) };

    let leaf = parse(leaf)?;
    let listed = leaf.subject_alternative_name().map_err(|_| CertificateError::BadEncoding)?;
    let is_match = |listed: &GeneralName<'_>| match (listed, name) {
        (GeneralName::DNSName(pattern), ServerName::DnsName(host)) => matches_host(pattern, host.as_ref()),
        (GeneralName::IPAddress(bytes), ServerName::IpAddress(ip)) => {
            x509::address(bytes).is_some_and(|listed| listed.to_canonical() == std::net::IpAddr::from(*ip))
        }
        _ => false,
    };
    if listed.is_some_and(|names| names.value.general_names.iter().any(is_match)) {
        return Ok(());
    }

    Err(match refusal {
        // This error lists the names that the certificate has.
        Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. }) => refusal,
        _ => CertificateError::NotValidForName.into(),
    })
}

/// A wildcard stands for the whole first label.
pub(super) fn matches_host(pattern: &str, host: &str) -> bool {
    let relative = host.strip_suffix('.').unwrap_or(host);
    match (pattern.strip_prefix("*."), relative.split_once('.')) {
        (Some(domain), Some((_, rest))) => domain.eq_ignore_ascii_case(rest),
        _ => pattern.eq_ignore_ascii_case(relative) || pattern.eq_ignore_ascii_case(host),
    }
}

impl<'a> Search<'a> {
    /// Completes the chain, which ends with `last` so far. Returns when it expires.
    fn find_issuer(&mut self, last: &X509Certificate<'_>) -> Result<i64, CertificateError> {
        let mut first_refusal = None;
        for issuer in self.issuers.iter().filter(|it| it.certificate.subject().as_raw() == last.issuer().as_raw()) {
            self.attempts_left = self.attempts_left.checked_sub(1).ok_or(Refusal::TooManyCandidates)?;
            if self.chain.iter().any(|below| below.is_same_entity(issuer)) {
                continue;
            }

            match self.try_issuer(issuer) {
                Ok(ends_secs) => return Ok(ends_secs),
                Err(refusal) => _ = first_refusal.get_or_insert(refusal),
            }
        }
        Err(first_refusal.unwrap_or(CertificateError::UnknownIssuer))
    }

    fn try_issuer(&mut self, issuer: &'a Link<'a>) -> Result<i64, CertificateError> {
        if let Some(defect) = &issuer.defect {
            return Err(defect.clone());
        }
        let intermediates = self.chain.len() - 1;
        if issuer.path_len_max.is_none_or(|max| intermediates > max.min(INTERMEDIATES_MAX)) {
            return Err(CertificateError::UnknownIssuer);
        }

        self.chain.push(issuer);
        let outcome = match issuer.origin {
            Origin::Trusted => self.verify_complete(),
            Origin::Peer => self.find_issuer(&issuer.certificate),
        };
        self.chain.pop();
        outcome
    }

    fn verify_complete(&mut self) -> Result<i64, CertificateError> {
        let chain: Vec<_> = self.chain.iter().map(|link| &link.certificate).collect();

        // From the trusted end, so that no time is spent on keys or constraints that a stranger chose.
        for pair in chain.windows(2).rev() {
            self.signatures_left = self.signatures_left.checked_sub(1).ok_or(Refusal::TooManyCandidates)?;
            verify_issuer(pair[0], pair[1])?;
        }

        if !name_constraints::hold(&chain) {
            return Err(Refusal::NameConstraintViolation.into());
        }
        if !policies::hold(&chain) {
            return Err(Refusal::PolicyViolation.into());
        }
        Ok(ends_secs(&chain))
    }
}

fn ends_secs(chain: &[&X509Certificate<'_>]) -> i64 {
    chain.iter().map(|it| it.validity().not_after.timestamp()).fold(i64::MAX, i64::min)
}

impl From<Refusal> for CertificateError {
    fn from(refusal: Refusal) -> Self {
        Self::Other(OtherError(Arc::new(refusal)))
    }
}
