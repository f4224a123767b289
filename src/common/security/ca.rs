//! Certificate authorities, and the certificates that they sign.

use std::path::Path;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SerialNumber,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

pub(crate) use super::bundle::AuthorityError;
use super::bundle::Bundle;
use super::der::{self, Field};
use super::{Identity, SecurityError, keys, random_bytes, read_pem, requested, x509};
use skiff_base::fs;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const AUTHORITY_LIFETIME: Duration = DAY.saturating_mul(3650);
pub const LEAF_LIFETIME: Duration = DAY.saturating_mul(365);
/// Certificates are renewed when less than a third of their lifetime is left. Only the remaining time counts:
/// certificates are valid from the beginning of their authority on.
pub const RENEW_BEFORE: Duration = Duration::from_secs(LEAF_LIFETIME.as_secs() / 3);
/// Apple clients reject server certificates that are valid for more than 825 days.
const SERVING_SPAN_MAX_SECS: i64 = 824 * 24 * 60 * 60;
/// Maximum clock skew for certificates of a CertificateSigningRequest, as upstream. They may be valid for only ten
/// minutes.
const REQUESTED_SKEW_SECS: i64 = 5 * 60;

/// 2026-01-01. An earlier clock is certainly wrong: machines without a battery start in 1970. A certificate authority
/// created then would be useless.
const EARLIEST_SECS: i64 = 1_767_225_600;
/// 2000-01-01, when every new authority begins. The clock may be ahead, and a cluster whose authority begins in the
/// future is locked once the clock is corrected.
const AUTHORITY_BEGINS_SECS: i64 = 946_684_800;

/// A certificate authority: its key and its certificate.
///
/// Certificates are valid from the beginning of the authority on, whatever the current time is. They stay valid when a
/// clock that was ahead is corrected, and on machines whose clock is behind. Server certificates begin later, because
/// some clients limit their validity. No certificate outlives the authority.
pub struct Authority {
    pem: String,
    bundle: Bundle,
    issuer: Issuer<'static, KeyPair>,
}

/// The subject of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// The user name.
    pub common_name: String,
    /// The group of the user, or empty. rcgen supports one organization at most.
    pub organization: String,
    /// Host names and IP addresses. A server certificate has at least one.
    pub sans: Vec<String>,
    pub is_client: bool,
}

impl Subject {
    pub fn client(name: &str, group: &str) -> Self {
        Self { common_name: name.into(), organization: group.into(), sans: Vec::new(), is_client: true }
    }

    pub fn server(name: &str, mut sans: Vec<String>) -> Self {
        sans.sort();
        sans.dedup();
        Self { common_name: name.into(), sans, ..Self::default() }
    }
}

impl Authority {
    /// Reads the authority from its two files, or creates it.
    pub fn open(certificate: &Path, key: &Path, name: &str, now_secs: i64) -> Result<Self, SecurityError> {
        let invalid = |why: AuthorityError| {
            let file = if matches!(why, AuthorityError::Key(_)) { key } else { certificate };
            SecurityError::damaged(file.display().to_string(), why)
        };
        match (read_pem(certificate)?, read_pem(key)?) {
            (Some(pem), Some(key_pem)) => Self::from_pem(&pem, &key_pem).map_err(invalid),
            (None, _) if now_secs < EARLIEST_SECS => Err(SecurityError::Clock { day: day(now_secs) }),
            // A key without a certificate is the user's, or is left from an interrupted start.
            (None, existing) => {
                let key_pem = existing.map_or_else(new_key, Ok)?;
                let pair = keys::private_key(&key_pem).map_err(|why| invalid(why.into()))?;
                let pem = self_signed(name, &pair, now_secs).map_err(making(name))?;
                fs::write_atomic(key, key_pem.as_bytes(), 0o600)?;
                fs::write_atomic(certificate, pem.as_bytes(), 0o600)?;
                Self::from_pem(&pem, &key_pem).map_err(invalid)
            }
            // A certificate without its key must not be replaced: all members of the cluster trust it.
            (Some(_), None) => Err(SecurityError::damaged(
                key.display().to_string(),
                "the file is missing, but its certificate exists",
            )),
        }
    }

    pub fn from_pem(pem: &str, key_pem: &str) -> Result<Self, AuthorityError> {
        let key = keys::private_key(key_pem)?;
        let bundle = Bundle::parse(pem, &key)?;
        let issuer = Issuer::from_ca_cert_der(&bundle.signer, key).map_err(|_| AuthorityError::Format)?;
        Ok(Self { pem: pem.to_owned(), bundle, issuer })
    }

    /// The certificates that authenticate clients: this authority and those it replaced, without their parents.
    pub fn anchors(&self) -> &[CertificateDer<'static>] {
        &self.bundle.anchors
    }

    pub fn anchors_pem(&self) -> String {
        self.anchors().iter().map(|anchor| der::pem(anchor)).collect()
    }

    /// All certificates in the authority's file.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    pub fn der(&self) -> &CertificateDer<'static> {
        &self.bundle.signer
    }

    /// Expiry of the authority.
    pub fn ends_secs(&self) -> i64 {
        self.bundle.ends_secs
    }

    /// Issues a certificate with a new key.
    pub fn issue(&self, subject: &Subject, now_secs: i64) -> Result<Identity, SecurityError> {
        let make = || {
            let key = crate::keys::generate()?;
            let mut params = CertificateParams::new(subject.sans.clone())?;
            params.distinguished_name = subject.name();
            params.extended_key_usages = subject.usages();
            self.set_times(&mut params, subject, now_secs, LEAF_LIFETIME);
            set_leaf(&mut params);
            Ok((self.chain(params.signed_by(&key, &self.issuer)?.der())?, key.serialize_pem()))
        };
        let (certificate, key) = make().map_err(making(&subject.common_name))?;
        Ok(Identity { certificate, key })
    }

    /// Signs the public key of a PEM certificate signing request. The subject is `subject`, not the requested one.
    pub fn sign_request(
        &self,
        request: &str,
        subject: &Subject,
        lifetime: Duration,
        now_secs: i64,
    ) -> Result<String, SecurityError> {
        let sign = || {
            let mut request = CertificateSigningRequestParams::from_pem(request)?;
            let mut params = CertificateParams::new(subject.sans.clone())?;
            params.distinguished_name = subject.name();
            params.extended_key_usages = subject.usages();
            self.set_times(&mut params, subject, now_secs, lifetime);
            set_leaf(&mut params);
            request.params = params;
            self.chain(request.signed_by(&self.issuer)?.der())
        };
        sign().map_err(making(&subject.common_name))
    }

    /// Signs a PEM certificate signing request with the requested subject and names, for these usages.
    pub(crate) fn sign_as_requested(
        &self,
        request: &str,
        usages: Vec<KeyUsagePurpose>,
        extended: Vec<ExtendedKeyUsagePurpose>,
        lifetime: Duration,
        now_secs: i64,
    ) -> Result<String, SecurityError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        set_span(&mut params, now_secs - REQUESTED_SKEW_SECS, self.end_of(lifetime, now_secs));
        set_leaf(&mut params);
        params.key_usages = usages;
        params.extended_key_usages = extended;
        requested::sign(&self.issuer, request, params)
            .and_then(|leaf| self.chain(&leaf))
            .map_err(making("a certificate request"))
    }

    /// Reads the certificate and key from two files. They are replaced if they are missing, for another subject, signed
    /// by another authority, or due for renewal.
    pub fn ensure(
        &self,
        certificate: &Path,
        key: &Path,
        subject: &Subject,
        now_secs: i64,
    ) -> Result<Identity, SecurityError> {
        if let (Some(pem), Some(key_pem)) = (fs::read_if_exists(certificate)?, fs::read_if_exists(key)?)
            && self.still_good(&pem, &key_pem, subject, now_secs)
        {
            return Ok(Identity { certificate: pem, key: key_pem });
        }
        self.issue_to(certificate, key, subject, now_secs)
    }

    /// Issues a certificate with a new key, and writes both to their files.
    pub(crate) fn issue_to(
        &self,
        certificate: &Path,
        key: &Path,
        subject: &Subject,
        now_secs: i64,
    ) -> Result<Identity, SecurityError> {
        let identity = self.issue(subject, now_secs)?;
        fs::write_together(&[(key, identity.key.as_bytes()), (certificate, identity.certificate.as_bytes())], 0o600)?;
        tracing::info!(subject = subject.common_name, certificate = %certificate.display(), "issued a certificate");
        Ok(identity)
    }

    /// A certificate with the subject and key of `successor`, in PEM. With it, those who trust this authority accept
    /// what the successor signs.
    pub(super) fn cross_sign(&self, successor: &Self) -> Result<String, SecurityError> {
        let mut params = CertificateParams::default();
        set_leaf(&mut params);
        set_authority(&mut params);
        set_span(&mut params, self.bundle.since_secs, self.ends_secs().min(successor.ends_secs()));
        if let Some(id) = successor.bundle.key_id() {
            params.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(id);
        }
        let names = [(Field::Issuer, &self.bundle.subject[..]), (Field::Subject, &successor.bundle.subject[..])];
        let signed = params.signed_by(successor.issuer.key(), &self.issuer);
        let signed = signed.and_then(|signed| der::replace_fields(signed.der(), &names, self.issuer.key()));
        signed.map(|signed| der::pem(&signed)).map_err(making("the new CA"))
    }

    /// An issued certificate and the intermediate ones, in PEM.
    fn chain(&self, leaf: &[u8]) -> Result<String, rcgen::Error> {
        // rcgen drops repeated attributes of the issuer's name, as in DC=example,DC=com.
        let leaf = der::replace_fields(leaf, &[(Field::Issuer, &self.bundle.subject)], self.issuer.key())?;
        Ok(der::pem(&leaf) + &self.bundle.intermediates)
    }

    fn set_times(&self, params: &mut CertificateParams, subject: &Subject, now_secs: i64, lifetime: Duration) {
        let until_secs = self.end_of(lifetime, self.plausible(now_secs));
        let earliest_secs = if subject.is_server() { until_secs - SERVING_SPAN_MAX_SECS } else { 0 };
        set_span(params, self.bundle.since_secs.max(earliest_secs), until_secs);
    }

    /// The time, or the creation of the authority if the clock is certainly behind.
    fn plausible(&self, now_secs: i64) -> i64 {
        let is_backdated = self.bundle.since_secs == AUTHORITY_BEGINS_SECS;
        if is_backdated && now_secs < EARLIEST_SECS {
            return self.bundle.ends_secs - AUTHORITY_LIFETIME.as_secs() as i64;
        }
        now_secs.max(self.bundle.since_secs)
    }

    /// Expiry of a certificate that is issued now.
    fn end_of(&self, lifetime: Duration, now_secs: i64) -> i64 {
        now_secs.saturating_add(lifetime.as_secs() as i64).min(self.bundle.ends_secs)
    }

    fn still_good(&self, pem: &str, key_pem: &str, subject: &Subject, now_secs: i64) -> bool {
        let Ok(der) = CertificateDer::from_pem_slice(pem.as_bytes()) else { return false };
        let Some(facts) = x509::certificate_info(&der) else { return false };
        let Ok(key) = KeyPair::from_pem(key_pem) else { return false };
        facts.common_name == subject.common_name
            && facts.organizations.concat() == subject.organization
            && facts.sans == subject.sans
            && self.bundle.has_issued(&der)
            && pem == der::pem(&der) + &self.bundle.intermediates
            && contains(&der, key.public_key_raw())
            && facts.not_before_secs <= self.plausible(now_secs)
            && facts.not_after_secs <= self.bundle.ends_secs
            && !(subject.is_server() && facts.not_after_secs - facts.not_before_secs > SERVING_SPAN_MAX_SECS)
            && !is_due(facts.not_after_secs, self.bundle.ends_secs, now_secs)
    }
}

/// Whether a certificate should be renewed now. One that expires with its authority cannot be.
pub fn is_due(ends_secs: i64, authority_ends_secs: i64, now_secs: i64) -> bool {
    ends_secs < authority_ends_secs && ends_secs.saturating_sub(now_secs) <= RENEW_BEFORE.as_secs() as i64
}

/// Generates a private key in PEM.
pub fn new_key() -> Result<String, SecurityError> {
    crate::keys::generate().map(|key| key.serialize_pem()).map_err(making("a key"))
}

/// Creates a PEM certificate signing request without a subject.
pub fn request(key_pem: &str) -> Result<String, SecurityError> {
    let request = || CertificateParams::default().serialize_request(&KeyPair::from_pem(key_pem)?)?.pem();
    request().map_err(making("a certificate request"))
}

impl Subject {
    fn is_server(&self) -> bool {
        !self.sans.is_empty()
    }

    fn name(&self) -> DistinguishedName {
        let mut name = DistinguishedName::new();
        if !self.organization.is_empty() {
            name.push(DnType::OrganizationName, self.organization.as_str());
        }
        name.push(DnType::CommonName, self.common_name.as_str());
        name
    }

    fn usages(&self) -> Vec<ExtendedKeyUsagePurpose> {
        let server = self.is_server().then_some(ExtendedKeyUsagePurpose::ServerAuth);
        server.into_iter().chain(self.is_client.then_some(ExtendedKeyUsagePurpose::ClientAuth)).collect()
    }
}

pub(super) fn self_signed(name: &str, key: &KeyPair, now_secs: i64) -> Result<String, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    set_authority(&mut params);
    set_span(&mut params, AUTHORITY_BEGINS_SECS, now_secs + AUTHORITY_LIFETIME.as_secs() as i64);
    Ok(params.self_signed(key)?.pem())
}

fn set_authority(params: &mut CertificateParams) {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
}

fn set_leaf(params: &mut CertificateParams) {
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    params.use_authority_key_identifier_extension = true;
    let mut serial: [u8; 16] = random_bytes();
    // Serial numbers must be positive.
    serial[0] &= 0x7f;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
}

fn set_span(params: &mut CertificateParams, from_secs: i64, until_secs: i64) {
    let at = |secs: i64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(secs.max(0) as u64);
    (params.not_before, params.not_after) = (at(from_secs), at(until_secs));
}

fn day(secs: i64) -> String {
    (rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(secs.max(0) as u64)).date().to_string()
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

fn making(what: &str) -> impl FnOnce(rcgen::Error) -> SecurityError + '_ {
    move |source| SecurityError::Make { what: format!("the certificate of {what}"), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000;

    #[test]
    fn certificates_are_reissued_when_due_or_changed() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let authority = Authority::open(&at("ca.crt"), &at("ca.key"), "test-ca", NOW).unwrap();
        let ensure =
            |subject: &Subject, now| authority.ensure(&at("a.crt"), &at("a.key"), subject, now).unwrap().certificate;

        let subject = Subject::server("web", vec!["web".into(), "10.0.0.1".into()]);
        let first = ensure(&subject, NOW);
        assert_eq!(ensure(&subject, NOW + 1), first);
        let two_thirds = NOW + 244 * 24 * 3600;
        let second = ensure(&subject, two_thirds);
        assert_ne!(second, first);
        let third = ensure(&Subject::server("web", vec!["web".into(), "10.0.0.2".into()]), two_thirds);
        assert_ne!(third, second);
    }

    /// Start and end of the certificate's validity.
    fn times(pem: &str) -> (i64, i64) {
        let facts = x509::certificate_info(&CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()).unwrap();
        (facts.not_before_secs, facts.not_after_secs)
    }

    #[test]
    fn certificates_are_valid_after_the_clock_is_corrected() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let authority = Authority::open(&at("ca.crt"), &at("ca.key"), "test-ca", NOW).unwrap();
        let subject = Subject::server("web", vec!["web".into()]);
        let ensure = |now| authority.ensure(&at("a.crt"), &at("a.key"), &subject, now).unwrap().certificate;
        let year = 365 * 24 * 3600;

        let first = ensure(NOW);
        for behind in [NOW - 40 * year, 0] {
            assert_eq!(ensure(behind), first, "valid once the clock is corrected");
        }
        let ahead = ensure(NOW + year);
        assert!(times(&ahead).0 < NOW, "{:?}", times(&ahead));
        assert_eq!(ensure(NOW), ahead);
        std::fs::remove_file(at("a.crt")).unwrap();
        let (from, until) = times(&ensure(0));
        assert!(from < NOW && until > NOW + year / 2, "{from} to {until}");
    }

    #[test]
    fn an_authority_that_was_created_while_the_clock_was_ahead_works_after_the_correction() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let ahead = NOW + 3 * 365 * 24 * 3600;
        let authority = Authority::open(&at("ca.crt"), &at("ca.key"), "test-ca", ahead).unwrap();
        assert!(times(authority.pem()).0 < NOW);

        for subject in [Subject::server("web", vec!["web".into()]), Subject::client("ann", "")] {
            let ensure = |now| authority.ensure(&at("a.crt"), &at("a.key"), &subject, now).unwrap().certificate;
            ensure(ahead);
            let (from, until) = times(&ensure(NOW));
            assert!(from < NOW && NOW < until, "{from} to {until}");
        }
    }

    #[test]
    fn lifetimes_are_limited_by_825_days_and_the_ca() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let authority = Authority::open(&at("ca.crt"), &at("ca.key"), "test-ca", NOW).unwrap();
        let (server, client) = (Subject::server("web", vec!["web".into()]), Subject::client("ann", ""));
        let issue = |subject: &Subject, now| times(&authority.issue(subject, now).unwrap().certificate);
        let day = 24 * 3600;
        let later = NOW + 2000 * day;
        let (from, until) = issue(&server, later);
        assert!(
            from < later - 400 * day && until - from <= 825 * day && until == later + 365 * day,
            "{from} to {until}"
        );
        assert_eq!(issue(&client, later), (authority.bundle.since_secs, until));

        let last_month = authority.ends_secs() - 30 * day;
        assert_eq!(issue(&server, last_month).1, authority.ends_secs());
        assert_eq!(issue(&client, last_month).1, authority.ends_secs());
        let ensure = |now| authority.ensure(&at("a.crt"), &at("a.key"), &server, now).unwrap().certificate;
        assert_eq!(ensure(last_month), ensure(last_month + day), "reissuing would not extend it");

        // Certificates of earlier versions have this validity.
        let old = |until_secs| {
            let mut params = CertificateParams::new(server.sans.clone()).unwrap();
            params.distinguished_name = server.name();
            set_span(&mut params, NOW - 3600, until_secs);
            let key = crate::keys::generate().unwrap();
            std::fs::write(at("a.crt"), params.signed_by(&key, &authority.issuer).unwrap().pem()).unwrap();
            std::fs::write(at("a.key"), key.serialize_pem()).unwrap();
            std::fs::read_to_string(at("a.crt")).unwrap()
        };
        assert_eq!(old(NOW + 800 * day), ensure(NOW));
        assert_ne!(old(NOW + 900 * day), ensure(NOW), "it is reissued");
    }

    #[test]
    fn a_ca_requires_a_plausible_clock() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let open = |now| Authority::open(&at("ca.crt"), &at("ca.key"), "test-ca", now);
        let error = open(86_400).map(|_| ()).unwrap_err().to_string();
        assert_eq!(error, "this machine's clock is wrong (1970-01-02): set it, then start again");
        assert!(std::fs::read_dir(folder.path()).unwrap().next().is_none(), "no files are created");
        open(NOW).unwrap();
    }

    #[test]
    fn a_ca_persists_across_restarts() {
        let folder = tempfile::tempdir().unwrap();
        let open = || {
            let at = |name: &str| folder.path().join(name);
            Authority::open(&at("ca.crt"), &at("ca.key"), "test-ca", NOW)
        };
        assert_eq!(open().unwrap().pem(), open().unwrap().pem());
        std::fs::remove_file(folder.path().join("ca.key")).unwrap();
        assert!(open().is_err(), "a certificate without its key is not replaced");
    }
}
