//! Parses X.509 certificates and certificate signing requests.

use std::net::IpAddr;

use rustls_pki_types::CertificateSigningRequestDer;
use rustls_pki_types::pem::PemObject;
use sha2::{Digest, Sha256};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::{FromDer, X509Certificate};

/// The attribute of a subject in which Kubernetes expects a user's UID.
const UID_OID: &str = "1.3.6.1.4.1.57683.2";

/// Identity and validity of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// The last one if there are several, as upstream.
    pub common_name: String,
    pub organizations: Vec<String>,
    pub issuer: String,
    /// Host names and IP addresses, sorted.
    pub sans: Vec<String>,
    pub not_before_secs: i64,
    pub not_after_secs: i64,
    /// SHA-256 of the certificate in hex.
    pub fingerprint: String,
}

/// Parses a DER certificate; `None` if it is invalid.
pub fn certificate_info(der: &[u8]) -> Option<CertificateInfo> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let subject = certificate.subject();
    let text = |attribute: &x509_parser::x509::AttributeTypeAndValue<'_>| attribute.as_str().ok().map(str::to_owned);
    let mut sans: Vec<String> = match certificate.subject_alternative_name() {
        Ok(Some(extension)) => extension.value.general_names.iter().filter_map(san).collect(),
        _ => Vec::new(),
    };
    sans.sort();
    Some(CertificateInfo {
        common_name: subject.iter_common_name().last().and_then(text).unwrap_or_default(),
        organizations: subject.iter_organization().filter_map(text).collect(),
        issuer: certificate.issuer().to_string(),
        sans,
        not_before_secs: certificate.validity().not_before.timestamp(),
        not_after_secs: certificate.validity().not_after.timestamp(),
        fingerprint: skiff_base::hex::hex(&Sha256::digest(der)),
    })
}

/// The user's UID in a DER certificate, or the empty string. `None` if there are several, or an invalid one.
pub fn user_uid(der: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let mut uids = certificate.subject().iter_attributes().filter(|it| it.attr_type().to_id_string() == UID_OID);
    match (uids.next(), uids.next()) {
        (None, _) => Some(String::new()),
        (Some(only), None) => only.as_str().ok().filter(|uid| !uid.is_empty()).map(str::to_owned),
        (Some(_), Some(_)) => None,
    }
}

/// Subject and names of a certificate signing request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestInfo {
    pub common_name: String,
    pub organizations: Vec<String>,
    pub dns_names: Vec<String>,
    pub addresses: Vec<String>,
    pub has_emails: bool,
    pub has_uris: bool,
}

/// Parses a PEM certificate signing request; `None` if it is invalid.
pub fn request_info(pem: &str) -> Option<RequestInfo> {
    let der = CertificateSigningRequestDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, request) = X509CertificationRequest::from_der(&der).ok()?;
    let subject = &request.certification_request_info.subject;
    let text = |attribute: &x509_parser::x509::AttributeTypeAndValue<'_>| attribute.as_str().ok().map(str::to_owned);
    let mut info = RequestInfo {
        common_name: subject.iter_common_name().last().and_then(text).unwrap_or_default(),
        organizations: subject.iter_organization().filter_map(text).collect(),
        ..RequestInfo::default()
    };
    for extension in request.requested_extensions().into_iter().flatten() {
        let ParsedExtension::SubjectAlternativeName(names) = extension else { continue };
        for name in &names.general_names {
            match name {
                GeneralName::DNSName(name) => info.dns_names.push((*name).to_owned()),
                GeneralName::IPAddress(_) => info.addresses.extend(san(name)),
                GeneralName::RFC822Name(_) => info.has_emails = true,
                GeneralName::URI(_) => info.has_uris = true,
                _ => (),
            }
        }
    }
    Some(info)
}

fn san(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => address(bytes).map(|address| address.to_string()),
        _ => None,
    }
}

/// Decodes an IP address.
pub fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    fn uid_of(uid: Option<&str>) -> Option<String> {
        let mut params = CertificateParams::default();
        if let Some(uid) = uid {
            let oid = UID_OID.split('.').map(|arc| arc.parse().unwrap()).collect();
            params.distinguished_name.push(DnType::CustomDnType(oid), uid);
        }
        user_uid(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der())
    }

    #[test]
    fn a_subject_may_have_a_uid_but_no_empty_one() {
        assert_eq!(uid_of(Some("17")).as_deref(), Some("17"));
        assert_eq!(uid_of(None).as_deref(), Some(""));
        assert_eq!(uid_of(Some("")), None);
    }
}
