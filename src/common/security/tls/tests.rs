//! Which certificates and keys are accepted, in handshakes without a socket.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, NameConstraints, SanType, date_time_ymd,
};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConnection, Connection, ServerConnection};

use super::*;
use crate::ca::{Authority, Subject};
use crate::der;

const NOW: i64 = 1_900_000_000;

const P521_CA: &str = include_str!("testdata/p521-ca.pem");
const P521_LEAF: &str = include_str!("testdata/p521-sha512.pem");
const P256_LEAF: &str = include_str!("testdata/p256-sha256.pem");
const VERSION_1: &str = include_str!("testdata/version-1.pem");
const P384_CA: &str = include_str!("testdata/p384-ca.pem");
const BARE_KEY: &str = include_str!("testdata/bare-key.pem");

type Change = fn(&mut CertificateParams);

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
        check(&Made::authority("leaf", Some(&root), |_| ()).pem(), &root.own, expected);
    }
}

/// Verifies a server's chain of three, without a handshake or a host name.
#[track_caller]
fn check_chain(
    of_root: impl FnOnce(&mut CertificateParams),
    of_middle: impl FnOnce(&mut CertificateParams),
    of_leaf: impl FnOnce(&mut CertificateParams),
    expected: &str,
) {
    let root = Made::authority("root", None, of_root);
    let middle = Made::authority("middle", Some(&root), of_middle);
    let chain = certificates(&Made::new("leaf", Some(&middle), of_leaf).chain).unwrap();
    let outcome = Roots::readable(&root.own).verify_server(&chain[0], &chain[1..], Now.current_time().unwrap());
    assert!(format!("{outcome:?}").contains(expected), "{outcome:?} instead of {expected}");
}

/// Adds the extension 2.5.29.`number`.
fn extend<'a>(params: &'a mut CertificateParams, number: u64, value: &[u8]) -> &'a mut CustomExtension {
    params.custom_extensions.push(CustomExtension::from_oid_content(&[2, 5, 29, number], value.to_vec()));
    params.custom_extensions.last_mut().unwrap()
}

#[test]
fn a_trusted_issuer_is_checked_like_an_intermediate_one() {
    const DIRECTORY_SUBTREE: &[u8] = b"\x30\x08\xa0\x06\x30\x04\xa4\x02\x30\x00";
    let cases: &[(Change, &str)] = &[
        (|it| it.is_ca = IsCa::ExplicitNoCa, "UnknownIssuer"),
        (|it| it.is_ca = IsCa::NoCa, "UnknownIssuer"),
        (|it| it.key_usages = vec![KeyUsagePurpose::DigitalSignature], "UnknownIssuer"),
        (|it| it.not_after = date_time_ymd(2020, 1, 1), "Expired"),
        (|it| it.not_before = date_time_ymd(2100, 1, 1), "NotValidYet"),
        (|it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth], "InvalidPurpose"),
        (|it| extend(it, 99, b"\x05\x00").set_criticality(true), "UnhandledCriticalExtension"),
        (|it| extend(it, 30, DIRECTORY_SUBTREE).set_criticality(true), "UnhandledCriticalExtension"),
        (|it| _ = extend(it, 30, DIRECTORY_SUBTREE), "Ok"),
        // Damaged excluded subtrees, damaged policy constraints, and a repeated extension.
        (|it| _ = extend(it, 30, b"\x30\x04\xa1\x02\x05\x00"), "BadEncoding"),
        (|it| _ = extend(it, 36, b"\x05\x00"), "BadEncoding"),
        (|it| (0..2).for_each(|_| _ = extend(it, 99, b"\x05\x00")), "BadEncoding"),
    ];
    for (change, expected) in cases {
        check_chain(change, |_| (), |_| (), expected);
        check_chain(|_| (), change, |_| (), expected);
    }
    check_chain(|it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)), |_| (), |_| (), "UnknownIssuer");
}

#[test]
fn alternative_names_have_to_be_readable() {
    // An address of one byte, a host that is not ASCII, and nothing but a registered ID.
    for (names, expected) in [
        (&b"\x30\x03\x87\x01\x01"[..], "BadEncoding"),
        (b"\x30\x04\x82\x02\xc3\xa4", "BadEncoding"),
        (b"\x30\x03\x88\x01\x2a", "UnhandledCriticalExtension"),
    ] {
        let of_leaf = |it: &mut CertificateParams| {
            it.subject_alt_names.clear();
            extend(it, 17, names).set_criticality(true);
        };
        check_chain(|_| (), |_| (), of_leaf, expected);
    }
}

#[test]
fn a_chain_ends_with_its_authority_unless_that_is_renewed() {
    let end = date_time_ymd(2040, 1, 1);
    let mut root = Made::authority("root", None, |it| it.not_after = end);
    let chain = certificates(&Made::new("leaf", Some(&root), |_| ()).own).unwrap();
    let mut trusted = certificates(&root.own).unwrap();
    let verifier = ChainVerifier::new(&trusted).unwrap();
    assert_eq!(verifier.accepts_until(&chain, NOW), Ok(end.unix_timestamp()));
    assert!(verifier.accepts(&chain, end.unix_timestamp() + 1).is_err());

    root.params.not_after = date_time_ymd(2050, 1, 1);
    trusted.push(root.params.self_signed(&root.key).unwrap().into());
    assert_eq!(ChainVerifier::new(&trusted).unwrap().accepts(&chain, end.unix_timestamp() + 1), Ok(()));
}

#[test]
fn the_search_among_namesakes_is_limited() {
    let namesakes: String = (0..40).map(|_| Made::authority("ca", None, |_| ()).own).collect();
    let namesakes = certificates(&namesakes).unwrap();
    let outcome = ChainVerifier::new(&namesakes[..1]).unwrap().accepts(&namesakes[1..], NOW);
    assert!(format!("{outcome:?}").contains("TooManyCandidates"), "{outcome:?}");
}

#[test]
fn names_of_every_form_are_constrained() {
    const NO: &str = "NameConstraintViolation";
    let host = |text: &str| (0x82, SanType::DnsName(text.try_into().unwrap()));
    let mail = |text: &str| (0x81, SanType::Rfc822Name(text.try_into().unwrap()));
    let uri = |text: &str| (0x86, SanType::URI(text.try_into().unwrap()));
    let address = |text: &str| (0x87, SanType::IpAddress(text.parse().unwrap()));

    for ((form, name), base, if_permitted, if_excluded) in [
        (host("x.A.test"), &b"a.test"[..], "Ok", NO),
        (host("xa.test"), b"a.test", NO, "Ok"),
        (host("a.test"), b".a.test", NO, "Ok"),
        (host("*.test"), b"a.test", NO, NO),
        (host("a.test."), b"a.test", NO, NO),
        (host("a.test"), b"a.test.", "BadEncoding", "BadEncoding"),
        (mail("me@a.test"), b"a.test", "Ok", NO),
        (mail("Me@a.test"), b"me@a.test", NO, "Ok"),
        (uri("spiffe://me@a.test:1/b.test"), b"a.test", "Ok", NO),
        (uri("urn:a.test"), b"a.test", NO, NO),
        (address("192.0.2.1"), &[192, 0, 2, 0, 255, 255, 255, 128], "Ok", NO),
        (address("2001:db8::1"), &[0; 8], NO, "Ok"),
    ] {
        for (list, expected) in [(0xa0, if_permitted), (0xa1, if_excluded)] {
            let tags = [form, der::SEQUENCE, list, der::SEQUENCE];
            let value = tags.into_iter().fold(base.to_vec(), |inner, tag| der::element(tag, &inner));
            let constrain = |it: &mut CertificateParams| _ = extend(it, 30, &value);
            let claim = |it: &mut CertificateParams| it.subject_alt_names = vec![name.clone()];
            check_chain(|_| (), constrain, claim, expected);
            check_chain(constrain, claim, |it| it.subject_alt_names.clear(), expected);
        }
    }
}

#[test]
fn a_required_policy_has_to_reach_the_leaf() {
    type Extension = (u64, &'static [u8]);
    const REQUIRE: Extension = (36, b"\x30\x03\x80\x01\x00");
    const ONE: Extension = (32, b"\x30\x06\x30\x04\x06\x02\x2a\x01");
    const TWO: Extension = (32, b"\x30\x06\x30\x04\x06\x02\x2a\x02");
    const ANY: Extension = (32, b"\x30\x08\x30\x06\x06\x04\x55\x1d\x20\x00");
    const ONE_IS_TWO: Extension = (33, b"\x30\x0a\x30\x08\x06\x02\x2a\x01\x06\x02\x2a\x02");
    const INHIBIT_ANY: Extension = (54, b"\x02\x01\x00");

    let add = |params: &mut CertificateParams, all: &[Extension]| {
        all.iter().for_each(|(number, value)| extend(params, *number, value).set_criticality(true));
    };
    for (of_middle, of_leaf, expected) in [
        (&[ONE][..], TWO, "Ok"),
        (&[ONE, REQUIRE], ONE, "Ok"),
        (&[ONE, REQUIRE], TWO, "PolicyViolation"),
        (&[ANY, REQUIRE], TWO, "Ok"),
        (&[ONE, REQUIRE], ANY, "Ok"),
        (&[ONE, REQUIRE, INHIBIT_ANY], ANY, "PolicyViolation"),
        (&[ONE, REQUIRE, ONE_IS_TWO], TWO, "Ok"),
        (&[ONE, REQUIRE, ONE_IS_TWO], ONE, "PolicyViolation"),
    ] {
        check_chain(|_| (), |it| add(it, of_middle), |it| add(it, &[of_leaf]), expected);
    }
}

#[test]
fn a_name_with_a_final_dot_matches_only_itself() {
    assert!(chain::matches_host("web.", "Web.") && !chain::matches_host("web.", "web"));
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
