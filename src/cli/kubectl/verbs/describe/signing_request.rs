//! What the layout of a CertificateSigningRequest shows: its state, and the subject and names that it asks for.

use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::der_parser::asn1_rs::Tag;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::pem::Pem;
use x509_parser::prelude::FromDer;
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use crate::fields::from_base64;
use crate::prelude::*;
use skiff_object::time::human_duration;
use skiff_security::x509::address;

const COMMON_NAME: &str = "2.5.4.3";
const SERIAL_NUMBER: &str = "2.5.4.5";
/// The title and OID of each attribute that can have several values.
const LISTS: [(&str, &str); 7] = [
    ("Organization", "2.5.4.10"),
    ("Organizational Unit", "2.5.4.11"),
    ("Country", "2.5.4.6"),
    ("Locality", "2.5.4.7"),
    ("Province", "2.5.4.8"),
    ("StreetAddress", "2.5.4.9"),
    ("PostalCode", "2.5.4.17"),
];

pub fn add(object: &mut Tree) -> Result<()> {
    object["state"] = state(object).into();
    if let Some(seconds) = object.int("spec.expirationSeconds") {
        object["duration"] = human_duration(seconds).into();
    }

    let pem = from_base64(object.text("spec.request"))?;
    let (pem, _) = Pem::read(std::io::Cursor::new(pem)).context("spec.request is not PEM")?;
    let (_, request) = X509CertificationRequest::from_der(&pem.contents).context("cannot parse spec.request")?;

    // Of several values the last one counts, also for the server.
    let subject = &request.certification_request_info.subject;
    object["commonName"] = values(subject, COMMON_NAME).pop().unwrap_or_default().into();
    object["serialNumber"] = values(subject, SERIAL_NUMBER).pop().unwrap_or_default().into();
    for (title, oid) in LISTS {
        add_row(object, "subject", title, values(subject, oid));
    }
    for (title, names) in alternative_names(&request) {
        add_row(object, "names", title, names);
    }
    Ok(())
}

fn state(object: &Tree) -> String {
    let has = |condition: &str| !object.find("status.conditions", "type", condition).is_null();
    let decision = ["Denied", "Approved"].into_iter().find(|condition| has(condition)).unwrap_or("Pending");
    let failed = if has("Failed") { ",Failed" } else { "" };
    let issued = if object.text("status.certificate").is_empty() { "" } else { ",Issued" };
    [decision, failed, issued].concat()
}

fn values(subject: &X509Name<'_>, oid: &str) -> Vec<String> {
    subject.iter_attributes().filter(|attribute| attribute.attr_type().to_id_string() == oid).map(text).collect()
}

/// An approver must see every value, so none is left out for its encoding.
fn text(attribute: &AttributeTypeAndValue<'_>) -> String {
    let bytes = attribute.as_slice();
    match attribute.attr_value().tag() {
        Tag::BmpString => {
            let units: Vec<_> = bytes.as_chunks().0.iter().map(|pair| u16::from_be_bytes(*pair)).collect();
            String::from_utf16_lossy(&units)
        }
        Tag::T61String => bytes.iter().copied().map(char::from).collect(),
        _ => String::from_utf8_lossy(bytes).into(),
    }
}

fn alternative_names(request: &X509CertificationRequest<'_>) -> [(&'static str, Vec<String>); 4] {
    let [mut hosts, mut emails, mut uris, mut addresses] = <[Vec<String>; 4]>::default();
    for extension in request.requested_extensions().into_iter().flatten() {
        let ParsedExtension::SubjectAlternativeName(names) = extension else { continue };
        for name in &names.general_names {
            match name {
                GeneralName::DNSName(host) => hosts.push((*host).into()),
                GeneralName::RFC822Name(email) => emails.push((*email).into()),
                GeneralName::URI(uri) => uris.push((*uri).into()),
                GeneralName::IPAddress(bytes) => {
                    addresses.extend(address(bytes).map(|it| it.to_canonical().to_string()))
                }
                _ => (),
            }
        }
    }
    [("DNS Names", hosts), ("Email Addresses", emails), ("URIs", uris), ("IP Addresses", addresses)]
}

fn add_row(object: &mut Tree, list: &str, title: &str, values: Vec<String>) {
    if !values.is_empty() {
        object.push_at(list, json!({"title": title, "values": values}));
    }
}
