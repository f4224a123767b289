//! The CA for names that no public one certifies.
//!
//! Users install it on their devices, so its certificate limits it to its domains. It is never replaced unasked.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
};

use crate::hosts::is_within;
use crate::secret::{self, Certificate, entry};
use crate::{LOCAL_CA, NAMESPACE};
use skiff_object::kind::SECRET;
use skiff_object::tree::json;
use skiff_object::{ObjectRef, Tree, TreePath};
use skiff_security::Identity;

const DAY_SECS: i64 = 24 * 3600;
const CA_LIFETIME_SECS: i64 = 20 * 365 * DAY_SECS;
const LEAF_LIFETIME_SECS: i64 = 90 * DAY_SECS;
const SKEW_SECS: i64 = 3600;
/// 2026-01-01. The CA is valid from then on, whatever the clock said when it was made.
pub const CA_BEGINS_SECS: i64 = 1_767_225_600;

#[derive(Debug, thiserror::Error)]
pub enum LocalCaError {
    #[error("the local CA was not made for {0}; to replace the CA, delete the Secret kube-system/skiff-local-ca")]
    OtherDomain(String),
    #[error(
        "the local CA is missing, damaged or about to expire; to replace it, delete the Secret kube-system/skiff-local-ca"
    )]
    Unusable,
    #[error("the local CA cannot sign")]
    Sign(#[from] rcgen::Error),
}

/// The Secret of a new CA.
pub fn create(domains: &[String], now_secs: i64) -> Result<Tree, LocalCaError> {
    let key = skiff_security::keys::generate()?;
    let mut params = CertificateParams::default();
    // Browsers confuse CAs that have the same name.
    let id = crate::digest(key.public_key_raw());
    params.distinguished_name = named(&format!("skiff local CA {id:.8}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    // Name constraints for DNS names do not limit what it could sign for mail or code.
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: domains.iter().cloned().map(GeneralSubtree::DnsName).collect(),
        // A type of name that has no constraint would be allowed.
        excluded_subtrees: vec![
            GeneralSubtree::IpAddress(CidrSubnet::V4([0; 4], [0; 4])),
            GeneralSubtree::IpAddress(CidrSubnet::V6([0; 16], [0; 16])),
        ],
    });
    set_validity(&mut params, CA_BEGINS_SECS, now_secs + CA_LIFETIME_SECS);

    let identity = Identity { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() };
    let mut tree = secret::holding(&SECRET.key(NAMESPACE, LOCAL_CA), &identity);
    let domains = domains.join(",");
    tree.set("metadata.annotations", json!({"skiff.io/domains": domains}));
    Ok(tree)
}

/// Issues a certificate with a new key. `ca` is the Secret of [`create`].
pub fn issue(ca: &ObjectRef, names: &[String], now_secs: i64) -> Result<Identity, LocalCaError> {
    let domains = ca.meta().annotation("skiff.io/domains").unwrap_or_default();
    let domains: Vec<String> = domains.split(',').map(str::to_owned).collect();
    if let Some(name) = names.iter().find(|name| !is_within(name, &domains)) {
        return Err(LocalCaError::OtherDomain(name.clone()));
    }

    let ends_secs = now_secs + LEAF_LIFETIME_SECS;
    let (pem, key_pem) = entry(ca, "tls.crt").zip(entry(ca, "tls.key")).ok_or(LocalCaError::Unusable)?;
    if Certificate::parse(&pem).is_none_or(|ca| ca.ends_secs < ends_secs) {
        return Err(LocalCaError::Unusable);
    }
    let issuer = Issuer::from_ca_cert_pem(&pem, KeyPair::from_pem(&key_pem)?)?;

    let key = skiff_security::keys::generate()?;
    let mut params = CertificateParams::new(names.to_vec())?;
    params.distinguished_name = named("skiff ingress");
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    set_validity(&mut params, now_secs - SKEW_SECS, ends_secs);
    Ok(Identity { certificate: params.signed_by(&key, &issuer)?.pem(), key: key.serialize_pem() })
}

fn named(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

fn set_validity(params: &mut CertificateParams, from_secs: i64, until_secs: i64) {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + Duration::from_secs(from_secs.max(0) as u64);
    params.not_after = epoch + Duration::from_secs(until_secs.max(0) as u64);
}
