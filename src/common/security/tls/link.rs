//! One certificate of a chain, and the rules that it has to meet by itself.

use std::collections::HashSet;
use std::time::Duration;

use rustls::CertificateError;
use rustls_pki_types::UnixTime;
use x509_parser::oid_registry::{
    OID_X509_EXT_BASIC_CONSTRAINTS, OID_X509_EXT_EXTENDED_KEY_USAGE, OID_X509_EXT_INHIBIT_ANY_POLICY,
    OID_X509_EXT_KEY_USAGE, OID_X509_EXT_NAME_CONSTRAINTS, OID_X509_EXT_POLICY_CONSTRAINTS,
    OID_X509_EXT_POLICY_MAPPINGS, OID_X509_EXT_SUBJECT_ALT_NAME, Oid,
};
use x509_parser::prelude::{GeneralName, ParsedExtension, X509Certificate, X509Extension, X509Version};

use super::name_constraints;
use super::signature::parse;
use crate::x509;

/// Extensions that restrict a certificate. A damaged one must not count as absent.
const RESTRICTIONS: [Oid<'static>; 8] = [
    OID_X509_EXT_BASIC_CONSTRAINTS,
    OID_X509_EXT_EXTENDED_KEY_USAGE,
    OID_X509_EXT_INHIBIT_ANY_POLICY,
    OID_X509_EXT_KEY_USAGE,
    OID_X509_EXT_NAME_CONSTRAINTS,
    OID_X509_EXT_POLICY_CONSTRAINTS,
    OID_X509_EXT_POLICY_MAPPINGS,
    OID_X509_EXT_SUBJECT_ALT_NAME,
];

/// The side of the connection that a certificate has to be meant for.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Server,
    Client,
}

/// Why a certificate is considered for a chain.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Trusted,
    Peer,
}

/// A certificate that is examined once, however many candidate chains it is part of.
pub(super) struct Link<'a> {
    pub certificate: X509Certificate<'a>,
    pub origin: Origin,
    /// Why it can be in no chain, not even as the trusted certificate.
    pub defect: Option<CertificateError>,
    /// How many intermediate certificates may be below it; `None` if it may sign nothing.
    pub path_len_max: Option<usize>,
    /// The alternative names in DER.
    names: Option<&'a [u8]>,
}

impl<'a> Link<'a> {
    pub fn new(der: &'a [u8], origin: Origin, purpose: Purpose, now: UnixTime) -> Result<Self, CertificateError> {
        let certificate = parse(der)?;
        let defect = check(&certificate, purpose, now).err();
        let path_len_max = path_len_max(&certificate, origin);
        let names = certificate.extensions().iter().find(|it| it.oid == OID_X509_EXT_SUBJECT_ALT_NAME);
        let names = names.map(|extension| extension.value);
        Ok(Self { certificate, origin, defect, path_len_max, names })
    }

    /// Whether a chain with both would have a loop, as with authorities that signed each other.
    pub(crate) fn is_same_entity(&self, other: &Self) -> bool {
        self.certificate.subject().as_raw() == other.certificate.subject().as_raw()
            && self.certificate.public_key().raw == other.certificate.public_key().raw
            && self.names == other.names
    }
}

fn check(certificate: &X509Certificate<'_>, purpose: Purpose, time: UnixTime) -> Result<(), CertificateError> {
    if !is_well_formed(certificate) {
        return Err(CertificateError::BadEncoding);
    }

    let unix = |secs: i64| UnixTime::since_unix_epoch(Duration::from_secs(secs.max(0) as u64));
    let not_before = unix(certificate.validity().not_before.timestamp());
    let not_after = unix(certificate.validity().not_after.timestamp());
    if time < not_before {
        return Err(CertificateError::NotValidYetContext { time, not_before });
    }
    if time > not_after {
        return Err(CertificateError::ExpiredContext { time, not_after });
    }

    if certificate.extensions().iter().any(|it| it.critical && !is_understood(it)) {
        return Err(CertificateError::UnhandledCriticalExtension);
    }

    let usages = certificate.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
    let fits = usages.is_none_or(|usages| match purpose {
        Purpose::Server => usages.value.any || usages.value.server_auth,
        Purpose::Client => usages.value.any || usages.value.client_auth,
    });
    if fits { Ok(()) } else { Err(CertificateError::InvalidPurpose) }
}

fn path_len_max(certificate: &X509Certificate<'_>, origin: Origin) -> Option<usize> {
    if certificate.key_usage().ok()?.is_some_and(|usage| !usage.value.key_cert_sign()) {
        return None;
    }
    // Older versions have no extensions, so only the user's trust can make them authorities.
    if certificate.version() != X509Version::V3 {
        return (origin == Origin::Trusted).then_some(usize::MAX);
    }
    let basic = certificate.basic_constraints().ok()??.value;
    basic.ca.then(|| basic.path_len_constraint.map_or(usize::MAX, |max| max as usize))
}

/// What the parser leaves to its caller.
fn is_well_formed(certificate: &X509Certificate<'_>) -> bool {
    let extensions = certificate.extensions();
    let has_valid_version = match certificate.version() {
        X509Version::V1 | X509Version::V2 => extensions.is_empty(),
        version => version == X509Version::V3,
    };

    let mut seen = HashSet::new();
    has_valid_version
        && certificate.signature_algorithm == certificate.tbs_certificate.signature
        && extensions.iter().all(|it| seen.insert(it.oid.as_bytes()) && is_readable(it))
}

fn is_readable(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::ParseError { .. } => !RESTRICTIONS.contains(&extension.oid),
        ParsedExtension::NameConstraints(parsed) => name_constraints::is_readable(parsed, extension.value),
        ParsedExtension::SubjectAlternativeName(names) => names.general_names.iter().all(|name| match name {
            GeneralName::DNSName(text) | GeneralName::RFC822Name(text) | GeneralName::URI(text) => text.is_ascii(),
            GeneralName::IPAddress(bytes) => x509::address(bytes).is_some(),
            GeneralName::Invalid(..) => false,
            _ => true,
        }),
        _ => true,
    }
}

/// Whether the extension may be critical.
fn is_understood(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::SubjectAlternativeName(names) => names.general_names.iter().any(name_constraints::is_known),
        ParsedExtension::NameConstraints(parsed) => name_constraints::bases(parsed).all(name_constraints::is_known),
        ParsedExtension::BasicConstraints(_)
        | ParsedExtension::KeyUsage(_)
        | ParsedExtension::ExtendedKeyUsage(_)
        | ParsedExtension::CRLDistributionPoints(_)
        | ParsedExtension::CertificatePolicies(_)
        | ParsedExtension::PolicyConstraints(_)
        | ParsedExtension::PolicyMappings(_)
        | ParsedExtension::InhibitAnyPolicy(_) => true,
        _ => false,
    }
}
