//! TLS Secrets: whose they are, what they hold, and how skiff writes them. Pure.

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::digest;
use crate::hosts::Issuer;
use crate::plan::Order;
use skiff_object::tree::json;
use skiff_object::{Key, ObjectRef, Tree, TreePath};
use skiff_security::{Identity, tls, x509};

const ISSUER_LABEL: &str = "skiff.io/issuer";
/// The URL of the directory, or the fingerprint of the local CA.
const ISSUER_ID: &str = "skiff.io/issuer-id";
/// Labels stay when a user applies another certificate, so they alone do not show whose it is.
const FINGERPRINT: &str = "skiff.io/certificate-fingerprint";

#[derive(Clone)]
pub struct Certificate {
    pub fingerprint: String,
    pub names: Vec<String>,
    pub begins_secs: i64,
    pub ends_secs: i64,
    /// As in RFC 9773: the authority's key identifier and the serial number.
    pub renewal_id: Option<String>,
}

pub enum Stored {
    Missing,
    Own {
        certificate: Certificate,
        issuer_id: String,
    },
    /// A user's, or cert-manager's.
    Foreign,
}

impl Certificate {
    /// The first certificate of a chain.
    pub fn parse(pem: &str) -> Option<Self> {
        let chain = tls::certificates(pem).ok()?;
        let der: &[u8] = chain.first()?.as_ref();
        let info = x509::certificate_info(der)?;
        Some(Self {
            fingerprint: digest(der),
            names: info.sans,
            begins_secs: info.not_before_secs,
            ends_secs: info.not_after_secs,
            renewal_id: renewal_id(der),
        })
    }

    pub(crate) fn has_names(&self, names: &[String]) -> bool {
        names.iter().all(|name| self.names.contains(name))
    }

    /// When `1 / parts` of its lifetime is left.
    pub(crate) fn last_part(&self, parts: i64) -> i64 {
        self.ends_secs - (self.ends_secs - self.begins_secs) / parts
    }
}

impl Stored {
    pub fn of(secret: Option<&ObjectRef>) -> Self {
        let Some(secret) = secret else { return Self::Missing };
        let meta = secret.meta();
        if meta.annotations.keys().any(|key| key.starts_with("cert-manager.io/")) {
            return Self::Foreign;
        }

        let certificate = entry(secret, "tls.crt").and_then(|pem| Certificate::parse(&pem));
        match certificate.filter(|it| meta.annotation(FINGERPRINT) == Some(it.fingerprint.as_str())) {
            Some(certificate) => {
                Self::Own { certificate, issuer_id: meta.annotation(ISSUER_ID).unwrap_or_default().to_owned() }
            }
            None => Self::Foreign,
        }
    }
}

/// One value of a Secret as text.
pub fn entry(secret: &ObjectRef, name: &str) -> Option<String> {
    decode(&secret.tree(), name)
}

/// The certificates of a TLS Secret in JSON.
pub fn certificate_pem(secret: &[u8]) -> Option<String> {
    decode(&serde_json::from_slice::<Tree>(secret).ok()?, "tls.crt")
}

fn decode(secret: &Tree, name: &str) -> Option<String> {
    let encoded = secret.at("data")?.get(name)?.as_str()?;
    String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()
}

/// A new TLS Secret.
pub fn holding(key: &Key, identity: &Identity) -> Tree {
    let certificate = BASE64_STANDARD.encode(&identity.certificate);
    let private_key = BASE64_STANDARD.encode(&identity.key);
    json!({
        "metadata": {"namespace": key.namespace(), "name": key.name()},
        "type": "kubernetes.io/tls",
        "data": {"tls.crt": certificate, "tls.key": private_key},
    })
}

/// A certificate that is about to be stored.
pub struct Issued {
    pub identity: Identity,
    pub certificate: Certificate,
    pub issuer: Issuer,
    pub issuer_id: String,
}

impl Issued {
    /// Whether it still does what a new order would.
    pub fn is_for(&self, order: &Order, now: i64) -> bool {
        self.issuer_id == order.issuer_id
            && self.certificate.names == order.names
            && now < self.certificate.last_part(2)
    }

    /// The Secret that replaces `old`. It keeps the resource version of that, and what others have added.
    pub fn secret(&self, key: &Key, old: Option<&ObjectRef>) -> Tree {
        let mut tree = old.map_or_else(|| holding(key, &self.identity), |old| old.tree());
        tree["data"]["tls.crt"] = BASE64_STANDARD.encode(&self.identity.certificate).into();
        tree["data"]["tls.key"] = BASE64_STANDARD.encode(&self.identity.key).into();

        let issuer = if self.issuer == Issuer::Acme { "acme" } else { "local-ca" };
        let metadata = &mut tree["metadata"];
        metadata["labels"][ISSUER_LABEL] = issuer.into();
        metadata["annotations"][ISSUER_ID] = self.issuer_id.as_str().into();
        metadata["annotations"][FINGERPRINT] = self.certificate.fingerprint.as_str().into();
        tree
    }
}

fn renewal_id(der: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let authority = certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref().map(|id| id.0),
        _ => None,
    })?;
    let serial = certificate.tbs_certificate.raw_serial();
    Some(format!("{}.{}", BASE64_URL_SAFE_NO_PAD.encode(authority), BASE64_URL_SAFE_NO_PAD.encode(serial)))
}
