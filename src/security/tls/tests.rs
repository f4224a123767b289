//! Which certificates and keys are accepted, in handshakes without a socket.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, NameConstraints, date_time_ymd,
};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConnection, Connection, ServerConnection};

use super::*;
use crate::ca::{Authority, Subject};

const NOW: i64 = 1_900_000_000;

const P521_CA: &str = include_str!("testdata/p521-ca.pem");
const P521_LEAF: &str = include_str!("testdata/p521-sha512.pem");
const P256_LEAF: &str = include_str!("testdata/p256-sha256.pem");
const VERSION_1: &str = include_str!("testdata/version-1.pem");
const P384_CA: &str = include_str!("testdata/p384-ca.pem");
const BARE_KEY: &str = include_str!("testdata/bare-key.pem");

#[derive(Debug)]
struct Now;

impl TimeProvider for Now {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(NOW as u64)))
    }
}

/// A certificate for the host `web`, followed by those of its issuers.
struct Made {
    params: CertificateParams,
    key: KeyPair,
    own: String,
    chain: String,
}

impl Made {
    fn new(name: &str, issuer: Option<&Self>, change: impl FnOnce(&mut CertificateParams)) -> Self {
        let mut params = CertificateParams::new(["web".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        change(&mut params);

        let key = KeyPair::generate().unwrap();
        let certificate = match issuer {
            Some(issuer) => params.signed_by(&key, &Issuer::from_params(&issuer.params, &issuer.key)),
            None => params.self_signed(&key),
        };
        let own = certificate.unwrap().pem();
        let chain = format!("{own}{}", issuer.map_or("", |issuer| &issuer.chain));
        Self { params, key, own, chain }
    }

    /// With `CA:TRUE`, which webpki refuses in a peer's certificate.
    fn authority(name: &str, issuer: Option<&Self>, change: impl FnOnce(&mut CertificateParams)) -> Self {
        Self::new(name, issuer, |params| {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            change(params);
        })
    }

    fn pem(&self) -> String {
        format!("{}{}", self.chain, self.key.serialize_pem())
    }
}

fn identity(pem: &str) -> Identity {
    Identity { certificate: pem.to_owned(), key: pem.to_owned() }
}

fn handshake(mut client: ClientConfig, server: ServerConfig) -> Result<(), rustls::Error> {
    client.time_provider = Arc::new(Now);
    let mut from = Connection::from(ClientConnection::new(Arc::new(client), "web".try_into().unwrap())?);
    let mut to = Connection::from(ServerConnection::new(Arc::new(server))?);
    while from.is_handshaking() || to.is_handshaking() {
        let mut bytes = Vec::new();
        from.write_tls(&mut bytes).unwrap();
        assert!(!bytes.is_empty(), "the handshake is stuck");
        let mut unread = &bytes[..];
        while !unread.is_empty() {
            to.read_tls(&mut unread).unwrap();
            to.process_new_packets()?;
        }
        std::mem::swap(&mut from, &mut to);
    }
    Ok(())
}

/// A server for each version of TLS.
fn servers(certified: CertifiedKey) -> [ServerConfig; 2] {
    let resolver = Arc::new(SingleCertAndKey::from(certified));
    [&rustls::version::TLS12, &rustls::version::TLS13].map(|version| {
        let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[version]).unwrap();
        builder.with_no_client_auth().with_cert_resolver(resolver.clone())
    })
}

/// Connects to a server with `served`. `expected` is a part of the error, or `Ok`.
#[track_caller]
fn check(served: &str, trusted: &str, expected: &str) {
    for server in servers(certified(&identity(served)).unwrap()) {
        let outcome = format!("{:?}", handshake(client_config(trusted, None).unwrap(), server));
        assert!(outcome.contains(expected), "{outcome}");
    }
}

#[test]
fn a_trusted_certificate_may_be_the_servers_own() {
    let authority = Made::authority("ca", None, |_| ());
    check(&authority.pem(), &authority.own, "Ok");

    let leaf = Made::new("leaf", Some(&authority), |_| ());
    check(&leaf.pem(), &leaf.own, "Ok");
    check(&Made::new("leaf", Some(&authority), |_| ()).pem(), &leaf.own, "UnknownIssuer");
    check(&Made::authority("ca", None, |_| ()).pem(), &authority.own, "BadSignature");
}

#[test]
fn a_pinned_certificate_is_still_checked() {
    let pinned = |change: fn(&mut CertificateParams), expected: &str| {
        let own = Made::authority("own", None, change);
        check(&own.pem(), &own.own, expected);
    };
    pinned(|it| it.not_after = date_time_ymd(2020, 1, 1), "Expired");
    pinned(|it| it.not_before = date_time_ymd(2100, 1, 1), "NotValidYet");
    pinned(|it| it.subject_alt_names.clear(), "NotValidForName");
    pinned(|it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth], "InvalidPurpose");
    pinned(|it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any], "Ok");
    pinned(
        |it| {
            it.custom_extensions.push(CustomExtension::from_oid_content(&[1, 2, 3], vec![5, 0]));
            it.custom_extensions[0].set_criticality(true);
        },
        "UnhandledCriticalExtension",
    );
}

#[test]
fn only_authorities_issue_certificates() {
    type Change = fn(&mut CertificateParams);
    let chain = |of_root: Change, of_middle: Change, expected: &str| {
        let root = Made::authority("root", None, of_root);
        let middle = Made::authority("middle", Some(&root), of_middle);
        check(&Made::authority("leaf", Some(&middle), |_| ()).pem(), &root.own, expected);
    };
    chain(|_| (), |_| (), "Ok");
    chain(|_| (), |it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)), "Ok");
    chain(|it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)), |_| (), "UnknownIssuer");
    chain(|it| it.is_ca = IsCa::NoCa, |_| (), "UnknownIssuer");
    chain(|_| (), |it| it.is_ca = IsCa::NoCa, "UnknownIssuer");
    chain(|_| (), |it| it.is_ca = IsCa::ExplicitNoCa, "UnknownIssuer");
    chain(|_| (), |it| it.key_usages = vec![KeyUsagePurpose::DigitalSignature], "UnknownIssuer");
    chain(|_| (), |it| it.not_after = date_time_ymd(2020, 1, 1), "Expired");
    chain(|_| (), |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth], "InvalidPurpose");
}

#[test]
fn name_constraints_hold() {
    for (permitted, expected) in [("web", "Ok"), ("other", "NameConstraintViolation")] {
        let permitted_subtrees = vec![GeneralSubtree::DnsName(permitted.into())];
        let constraints = NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() };
        let root = Made::authority("root", None, |it| it.name_constraints = Some(constraints));
        check(&Made::new("leaf", Some(&root), |_| ()).pem(), &root.own, expected);
        check(&Made::authority("leaf", Some(&root), |_| ()).pem(), &root.own, "Err");
    }
}

#[test]
fn a_wildcard_stands_for_one_label() {
    let params = CertificateParams::new(["*.svc".to_owned(), "192.0.2.1".to_owned()]).unwrap();
    let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    let names = ["web.svc", "WEB.Svc.", "192.0.2.1", "svc", "a.web.svc", "web.svcs", "192.0.2.2"];
    let is_valid = |name: &&str| verify_name(certificate.der(), &ServerName::try_from(*name).unwrap()).is_ok();
    assert_eq!(names.into_iter().filter(is_valid).collect::<Vec<_>>(), names[..3]);
}

#[test]
fn every_curve_works_with_every_digest() {
    check(P521_LEAF, P521_CA, "Ok");
    check(P256_LEAF, P521_CA, "Ok");
    check(BARE_KEY, P384_CA, "Ok");
    check(P521_LEAF, P384_CA, "UnknownIssuer");
}

#[test]
fn clients_exchange_keys_on_p521() {
    let only_p521 = CryptoProvider { kx_groups: vec![&curves::P521Group], ..Arc::unwrap_or_clone(provider()) };
    let builder = ServerConfig::builder_with_provider(Arc::new(only_p521)).with_safe_default_protocol_versions();
    let certificate = DynamicCertificate::new(identity(P256_LEAF)).unwrap();
    let server = builder.unwrap().with_no_client_auth().with_cert_resolver(certificate);
    assert_eq!(handshake(unverified_client_config(None).unwrap(), server), Ok(()));
}

#[test]
fn a_server_needs_the_key_of_its_certificate() {
    for (shown, owned) in [(P521_CA, P521_LEAF), (VERSION_1, P256_LEAF)] {
        assert!(certified(&Identity { certificate: shown.into(), key: owned.into() }).is_err());

        let key = certified(&identity(owned)).unwrap().key;
        for server in servers(CertifiedKey::new(certificates(shown).unwrap(), key)) {
            let outcome = handshake(unverified_client_config(None).unwrap(), server);
            assert_eq!(outcome, Err(rustls::CertificateError::BadSignature.into()));
        }
    }
}

#[test]
fn version_1_works_where_no_host_name_is_needed() {
    for server in servers(certified(&identity(VERSION_1)).unwrap()) {
        assert_eq!(handshake(unverified_client_config(None).unwrap(), server), Ok(()));
    }
    check(VERSION_1, P521_CA, "NotValidForName");

    for (trusted, is_accepted) in [(P521_CA, true), (P384_CA, false)] {
        let verifier = ChainVerifier::new(&certificates(trusted).unwrap()).unwrap();
        let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
        let certificate = DynamicCertificate::new(identity(P256_LEAF)).unwrap();
        let mut server = builder.with_client_cert_verifier(Arc::new(verifier)).with_cert_resolver(certificate);
        server.time_provider = Arc::new(Now);
        let client = unverified_client_config(Some(&identity(VERSION_1))).unwrap();
        assert_eq!(handshake(client, server).is_ok(), is_accepted);
    }
}

#[test]
fn damaged_parts_of_a_bundle_and_wrong_labels_are_tolerated() {
    let own = Made::new("own", None, |_| ());
    for content in ["AAAA", "?"] {
        let damaged = format!("-----BEGIN CERTIFICATE-----\n{content}\n-----END CERTIFICATE-----\n");
        check(&own.pem(), &format!("{damaged}{}", own.own), "Ok");
        assert!(client_config(&damaged, None).is_err());
    }
    check(&own.pem().replace("PRIVATE KEY", "RSA PRIVATE KEY"), &own.own, "Ok");
}

#[test]
fn only_valid_client_certificates_of_the_ca_are_accepted() {
    let folder = tempfile::tempdir().unwrap();
    let open = |name: &str| {
        let at = |end: &str| folder.path().join(format!("{name}.{end}"));
        Authority::open(&at("crt"), &at("key"), name, NOW).unwrap()
    };
    let (ours, theirs) = (open("ours"), open("theirs"));
    let verifier = ChainVerifier::new(ours.anchors()).unwrap();
    let accepts = |authority: &Authority, subject: &Subject, now| {
        let identity = authority.issue(subject, NOW).unwrap();
        verifier.accepts(&certificates(&identity.certificate).unwrap(), now).is_ok()
    };
    let client = Subject::client("bob", "ops");
    assert!(accepts(&ours, &client, NOW));
    assert!(!accepts(&theirs, &client, NOW));
    assert!(!accepts(&ours, &client, NOW + 400 * 24 * 3600));
    assert!(!accepts(&ours, &Subject::server("web", vec!["web".into()]), NOW));
}
