//! Signs certificate signing requests with the requested key, subject and names.
//!
//! rcgen writes one value for each attribute of a subject. It also derives the type of a key from the signature of the
//! request, which is wrong for a P-384 key that signs with SHA-256. Therefore the subject and the key in its
//! certificate are replaced, and the result is signed again. As in upstream's signer, extensions other than
//! subjectAltName are ignored.

use rcgen::{CertificateParams, DnType, Error, Issuer, KeyPair, PublicKeyData, SanType, SignatureAlgorithm};
use rustls_pki_types::CertificateSigningRequestDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::error::X509Error;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer;
use x509_parser::x509::X509Name;

use super::der::{Field, OBJECT_ID, SEQUENCE, SET, element, replace_fields};
use super::x509;

/// The subject attributes that upstream supports, in its order, as the last byte of their object IDs (2.5.4.N):
/// country, organization, organizational unit, locality, province, street, postal code, common name, serial number.
const ATTRIBUTES: &[u8] = &[6, 10, 11, 7, 8, 9, 17, COMMON_NAME, SERIAL_NUMBER];
const COMMON_NAME: u8 = 3;
const SERIAL_NUMBER: u8 = 5;

/// Signs `request`. Its subject and names replace those in `params`.
pub fn sign(issuer: &Issuer<'_, KeyPair>, request: &str, mut params: CertificateParams) -> Result<Vec<u8>, Error> {
    let unreadable = || Error::CouldNotParseCertificationRequest;
    let der = CertificateSigningRequestDer::from_pem_slice(request.as_bytes()).map_err(|_| unreadable())?;
    let (_, request) = X509CertificationRequest::from_der(&der).map_err(|_| unreadable())?;
    request.verify_signature().map_err(|error| match error {
        X509Error::SignatureUnsupportedAlgorithm => Error::UnsupportedSignatureAlgorithm,
        _ => Error::InvalidCertificationRequestSignature,
    })?;
    let info = &request.certification_request_info;
    let subject = subject(&info.subject);
    if info.subject.iter_attributes().next().is_some() {
        // Any subject makes rcgen mark the names as not critical.
        params.distinguished_name.push(DnType::CommonName, "");
    }
    params.subject_alt_names = names(&request)?;
    let key = RequestedKey { info: info.subject_pki.raw, bits: &info.subject_pki.subject_public_key.data };
    let made = params.signed_by(&key, issuer)?;
    replace_fields(made.der(), &[(Field::Subject, &subject), (Field::PublicKey, key.info)], issuer.key())
}

struct RequestedKey<'a> {
    /// The SubjectPublicKeyInfo.
    info: &'a [u8],
    bits: &'a [u8],
}

impl PublicKeyData for RequestedKey<'_> {
    fn subject_public_key_info(&self) -> Vec<u8> {
        self.info.to_owned()
    }

    fn der_bytes(&self) -> &[u8] {
        self.bits
    }

    /// A placeholder, which is replaced with the key.
    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

/// Encodes the subject: all values of attributes that may have several, and the last value of the others.
fn subject(requested: &X509Name<'_>) -> Vec<u8> {
    let mut name = Vec::new();
    for number in ATTRIBUTES {
        let id = [0x55, 0x04, *number];
        let mut values: Vec<_> = requested.iter_attributes().filter(|it| it.attr_type().as_bytes() == id).collect();
        if [COMMON_NAME, SERIAL_NUMBER].contains(number) {
            values.drain(..values.len().saturating_sub(1));
        }
        for value in values.iter().map(|attribute| attribute.attr_value()) {
            // String types have one-byte tags.
            let value = element(value.tag().0 as u8, value.data);
            name.extend(element(SET, &element(SEQUENCE, &[element(OBJECT_ID, &id), value].concat())));
        }
    }
    element(SEQUENCE, &name)
}

fn names(request: &X509CertificationRequest<'_>) -> Result<Vec<SanType>, Error> {
    let mut names = Vec::new();
    for extension in request.requested_extensions().into_iter().flatten() {
        let ParsedExtension::SubjectAlternativeName(requested) = extension else { continue };
        for name in &requested.general_names {
            names.push(match name {
                GeneralName::DNSName(name) => SanType::DnsName((*name).try_into()?),
                GeneralName::RFC822Name(name) => SanType::Rfc822Name((*name).try_into()?),
                GeneralName::URI(name) => SanType::URI((*name).try_into()?),
                GeneralName::IPAddress(bytes) => {
                    let address = x509::address(bytes).ok_or(Error::InvalidIpAddressOctetLength(bytes.len()))?;
                    SanType::IpAddress(address)
                }
                _ => continue,
            });
        }
    }
    Ok(names)
}
