//! Decides whether a certificate is trusted, and for which names, so that those work which Go's `crypto/x509` accepts.
//!
//! webpki decides first. It has the rules of the public web, and refuses what is common inside clusters: a trusted
//! certificate that is the peer's own, a peer's certificate with `CA:TRUE`, X.509 version 1. What it refuses is checked
//! again by Go's rules. Name and policy constraints are not implemented here: for such chains webpki's refusal stands.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::oid_registry::{OID_X509_EXT_NAME_CONSTRAINTS, OID_X509_EXT_POLICY_CONSTRAINTS};
use x509_parser::prelude::{GeneralName, ParsedExtension, X509Certificate, X509Error, X509Extension, X509Version};

use super::curves::ALGORITHMS;
use super::signature::{parse, verify_issuer};
use crate::{SecurityError, x509};

/// Certificates between the peer's and a trusted one, as in webpki.
const INTERMEDIATES_MAX: usize = 6;
/// Issuers that are tried for one chain, as in Go.
const ATTEMPTS_MAX: usize = 100;

/// Trusted certificates: authorities, and the peers' own.
#[derive(Debug)]
pub struct Roots {
    pub(super) anchors: Arc<RootCertStore>,
    certificates: Vec<CertificateDer<'static>>,
}

/// The side of the connection that a certificate has to be meant for.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Server,
    Client,
}

enum Refusal {
    Invalid(CertificateError),
    /// The chain has constraints, which only webpki can check.
    Constrained,
}

/// The search for a chain from a peer's certificate to a trusted one.
struct Search<'a> {
    roots: &'a [X509Certificate<'a>],
    intermediates: &'a [X509Certificate<'a>],
    purpose: Purpose,
    now: UnixTime,
    attempts: usize,
}

impl Roots {
    /// Leaves out what cannot be parsed, as Go does: one odd certificate must not disable a whole bundle.
    pub fn new(certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> Self {
        let mut anchors = RootCertStore::empty();
        let is_readable = |der: &CertificateDer<'static>| anchors.add(der.clone()).is_ok() || parse(der).is_ok();
        let certificates = certificates.into_iter().filter(is_readable).collect();
        Self { anchors: Arc::new(anchors), certificates }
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
        let strict = ParsedCertificate::try_from(leaf).and_then(|parsed| {
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.anchors, between, now, ALGORITHMS.all)
        });
        strict.or_else(|refusal| self.reconsider(refusal, leaf, between, Purpose::Server, now))
    }

    /// Applies Go's rules to a chain that webpki has refused.
    pub(super) fn reconsider(
        &self,
        refusal: Error,
        leaf: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        let leaf = parse(leaf)?;
        let roots: Vec<_> = self.certificates.iter().filter_map(|der| parse(der).ok()).collect();
        let intermediates: Vec<_> = between.iter().take(ATTEMPTS_MAX).filter_map(|der| parse(der).ok()).collect();

        let mut search = Search { roots: &roots, intermediates: &intermediates, purpose, now, attempts: 0 };
        match search.verify_leaf(&leaf) {
            Ok(()) => Ok(()),
            Err(Refusal::Invalid(error)) => Err(error.into()),
            Err(Refusal::Constrained) => Err(refusal),
        }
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
fn matches_host(pattern: &str, host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    match (pattern.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => domain.eq_ignore_ascii_case(rest),
        _ => pattern.eq_ignore_ascii_case(host),
    }
}

impl Search<'_> {
    fn verify_leaf(&mut self, leaf: &X509Certificate<'_>) -> Result<(), Refusal> {
        self.check(leaf)?;
        if self.roots.iter().any(|root| root.as_raw() == leaf.as_raw()) {
            return Ok(());
        }
        self.find_issuer(leaf, 0)
    }

    /// Finds a trusted issuer of `certificate`, below which the chain has `depth` intermediate certificates.
    fn find_issuer(&mut self, certificate: &X509Certificate<'_>, depth: usize) -> Result<(), Refusal> {
        let roots = self.roots.iter().map(|root| (root, true));
        // A self-signed certificate would be its own issuer.
        let leads_on = |it: &&X509Certificate<'_>| depth < INTERMEDIATES_MAX && it.as_raw() != certificate.as_raw();
        let issuers = roots.chain(self.intermediates.iter().filter(leads_on).map(|other| (other, false)));

        let mut first_refusal = None;
        for (issuer, is_root) in issuers.filter(|(it, _)| it.subject().as_raw() == certificate.issuer().as_raw()) {
            self.attempts += 1;
            if self.attempts > ATTEMPTS_MAX {
                break;
            }

            // The signature comes last, so that no time is spent on keys that a stranger chose.
            let verified = (self.check(issuer).and_then(|()| check_authority(issuer, is_root, depth)))
                .and_then(|()| if is_root { Ok(()) } else { self.find_issuer(issuer, depth + 1) })
                .and_then(|()| Ok(verify_issuer(certificate, issuer)?));
            match verified {
                Ok(()) => return Ok(()),
                Err(refusal) => _ = first_refusal.get_or_insert(refusal),
            }
        }
        Err(first_refusal.unwrap_or(Refusal::Invalid(CertificateError::UnknownIssuer)))
    }

    /// What holds for every certificate of a chain, also for the trusted one.
    fn check(&self, certificate: &X509Certificate<'_>) -> Result<(), Refusal> {
        let time = self.now;
        let unix = |secs: i64| UnixTime::since_unix_epoch(Duration::from_secs(secs.max(0) as u64));
        let not_before = unix(certificate.validity().not_before.timestamp());
        let not_after = unix(certificate.validity().not_after.timestamp());
        if time < not_before {
            return Err(CertificateError::NotValidYetContext { time, not_before }.into());
        }
        if time > not_after {
            return Err(CertificateError::ExpiredContext { time, not_after }.into());
        }

        if has_extension(certificate, |it| it.oid == OID_X509_EXT_POLICY_CONSTRAINTS) {
            return Err(Refusal::Constrained);
        }
        if has_extension(certificate, |it| it.critical && !is_understood(it)) {
            return Err(CertificateError::UnhandledCriticalExtension.into());
        }

        let fits = certificate.extended_key_usage()?.is_none_or(|usages| match self.purpose {
            Purpose::Server => usages.value.any || usages.value.server_auth,
            Purpose::Client => usages.value.any || usages.value.client_auth,
        });
        if fits { Ok(()) } else { Err(CertificateError::InvalidPurpose.into()) }
    }
}

/// Checks that `issuer` may sign certificates, with `depth` intermediate ones below it.
fn check_authority(issuer: &X509Certificate<'_>, is_root: bool, depth: usize) -> Result<(), Refusal> {
    if has_extension(issuer, |it| it.oid == OID_X509_EXT_NAME_CONSTRAINTS) {
        return Err(Refusal::Constrained);
    }

    let is_authority = match issuer.basic_constraints()? {
        Some(basic) => basic.value.ca && basic.value.path_len_constraint.is_none_or(|max| depth <= max as usize),
        // Older versions have no extensions, so only the user's trust can make them authorities.
        None => is_root && issuer.version() != X509Version::V3,
    };
    let may_sign = issuer.key_usage()?.is_none_or(|usage| usage.value.key_cert_sign());
    if is_authority && may_sign { Ok(()) } else { Err(CertificateError::UnknownIssuer.into()) }
}

fn has_extension(certificate: &X509Certificate<'_>, is_wanted: impl Fn(&X509Extension<'_>) -> bool) -> bool {
    certificate.extensions().iter().any(is_wanted)
}

/// Whether the extension may be critical. Policies matter only under policy constraints.
fn is_understood(extension: &X509Extension<'_>) -> bool {
    matches!(
        extension.parsed_extension(),
        ParsedExtension::BasicConstraints(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::ExtendedKeyUsage(_)
            | ParsedExtension::SubjectAlternativeName(_)
            | ParsedExtension::NameConstraints(_)
            | ParsedExtension::CRLDistributionPoints(_)
            | ParsedExtension::CertificatePolicies(_)
            | ParsedExtension::PolicyMappings(_)
            | ParsedExtension::InhibitAnyPolicy(_)
    )
}

impl From<CertificateError> for Refusal {
    fn from(error: CertificateError) -> Self {
        Self::Invalid(error)
    }
}

impl From<X509Error> for Refusal {
    fn from(_: X509Error) -> Self {
        Self::Invalid(CertificateError::BadEncoding)
    }
}
