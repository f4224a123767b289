//! The signers of `certificates.k8s.io`: what they accept, and how they sign.

use std::time::Duration;

use rcgen::{ExtendedKeyUsagePurpose as Extended, KeyUsagePurpose as Plain};

use super::ca::LEAF_LIFETIME;
use super::pki::Pki;
use super::x509;

const SHORTEST: Duration = Duration::from_secs(600);

/// The fields of a CertificateSigningRequest.
#[derive(Clone, Debug, Default)]
pub struct SigningRequest<'a> {
    pub signer: &'a str,
    /// In PEM.
    pub request: &'a str,
    pub usages: Vec<&'a str>,
    pub lifetime_secs: Option<i64>,
}

type Check = fn(&x509::RequestInfo, &[&str]) -> Result<(), String>;

/// Signers, their validation, and whether the server CA signs (instead of the client CA).
const SIGNERS: &[(&str, Check, bool)] = &[
    ("kubernetes.io/kube-apiserver-client", check_client, false),
    ("kubernetes.io/kube-apiserver-client-kubelet", check_kubelet_client, false),
    ("kubernetes.io/kubelet-serving", check_kubelet_serving, true),
    ("kubernetes.io/legacy-unknown", |_, _| Ok(()), false),
];

const USAGES: &[(&str, Usage)] = &[
    ("signing", Usage::Plain(Plain::DigitalSignature)),
    ("digital signature", Usage::Plain(Plain::DigitalSignature)),
    ("content commitment", Usage::Plain(Plain::ContentCommitment)),
    ("key encipherment", Usage::Plain(Plain::KeyEncipherment)),
    ("key agreement", Usage::Plain(Plain::KeyAgreement)),
    ("data encipherment", Usage::Plain(Plain::DataEncipherment)),
    ("cert sign", Usage::Plain(Plain::KeyCertSign)),
    ("crl sign", Usage::Plain(Plain::CrlSign)),
    ("encipher only", Usage::Plain(Plain::EncipherOnly)),
    ("decipher only", Usage::Plain(Plain::DecipherOnly)),
    ("any", Usage::Extended(Extended::Any)),
    ("server auth", Usage::Extended(Extended::ServerAuth)),
    ("client auth", Usage::Extended(Extended::ClientAuth)),
    ("code signing", Usage::Extended(Extended::CodeSigning)),
    ("email protection", Usage::Extended(Extended::EmailProtection)),
    ("s/mime", Usage::Extended(Extended::EmailProtection)),
    ("timestamping", Usage::Extended(Extended::TimeStamping)),
    ("ocsp signing", Usage::Extended(Extended::OcspSigning)),
];

#[derive(Clone)]
enum Usage {
    Plain(Plain),
    Extended(Extended),
}

/// The user name of the node that requests a kubelet client certificate; `None` for other requests.
pub fn node_of(ask: &SigningRequest<'_>) -> Option<String> {
    let facts = x509::request_info(ask.request)?;
    check_kubelet_client(&facts, &ask.usages).ok()?;
    Some(facts.common_name)
}

/// Signs the request, or returns upstream's error. `None` for unknown signers.
pub fn sign(pki: &Pki, ask: &SigningRequest<'_>, now_secs: i64) -> Option<Result<String, String>> {
    let (_, check, by_server) = SIGNERS.iter().find(|(name, ..)| *name == ask.signer)?;
    let authority = if *by_server { &pki.server_ca } else { &pki.client_ca };
    let sign = || {
        let facts = x509::request_info(ask.request).ok_or("unable to parse the certificate request")?;
        check(&facts, &ask.usages)?;
        let (mut plain, mut extended) = (Vec::new(), Vec::new());
        for (_, usage) in USAGES.iter().filter(|(name, _)| ask.usages.contains(name)) {
            match usage.clone() {
                Usage::Plain(usage) => plain.push(usage),
                Usage::Extended(usage) => extended.push(usage),
            }
        }
        let asked = ask.lifetime_secs.and_then(|secs| u64::try_from(secs).ok()).map(Duration::from_secs);
        let lifetime = asked.unwrap_or(LEAF_LIFETIME).clamp(SHORTEST, LEAF_LIFETIME);
        authority
            .sign_as_requested(ask.request, plain, extended, lifetime, now_secs)
            .map_err(|error| skiff_base::error::ErrorChain(&error).to_string())
    };
    Some(sign())
}

fn check_client(_: &x509::RequestInfo, usages: &[&str]) -> Result<(), String> {
    const ALLOWED: &[&str] = &["digital signature", "key encipherment", "client auth"];
    if let Some(bad) = usages.iter().find(|usage| !ALLOWED.contains(usage)) {
        return Err(format!("invalid usage for client certificate: {bad}"));
    }
    if !usages.contains(&"client auth") {
        return Err("missing required usage for client certificate: client auth".into());
    }
    Ok(())
}

fn check_kubelet_client(facts: &x509::RequestInfo, usages: &[&str]) -> Result<(), String> {
    check_node_organization(facts)?;
    refuse(!facts.dns_names.is_empty(), "DNS subjectAltNames are not allowed")?;
    refuse(facts.has_emails, "Email subjectAltNames are not allowed")?;
    refuse(!facts.addresses.is_empty(), "IP subjectAltNames are not allowed")?;
    refuse(facts.has_uris, "URI subjectAltNames are not allowed")?;
    check_node_name(facts)?;
    check_usages(usages, "client auth")
}

fn check_kubelet_serving(facts: &x509::RequestInfo, usages: &[&str]) -> Result<(), String> {
    check_node_organization(facts)?;
    let nameless = facts.dns_names.is_empty() && facts.addresses.is_empty();
    refuse(nameless, "DNS or IP subjectAltName is required")?;
    refuse(facts.has_emails, "Email subjectAltNames are not allowed")?;
    refuse(facts.has_uris, "URI subjectAltNames are not allowed")?;
    check_usages(usages, "server auth")?;
    check_node_name(facts)
}

fn check_node_organization(facts: &x509::RequestInfo) -> Result<(), String> {
    refuse(facts.organizations != ["system:nodes"], "subject organization is not system:nodes")
}

fn check_node_name(facts: &x509::RequestInfo) -> Result<(), String> {
    refuse(!facts.common_name.starts_with("system:node:"), "subject common name does not begin with system:node: ")
}

fn check_usages(usages: &[&str], auth: &str) -> Result<(), String> {
    let mut sorted = usages.to_vec();
    sorted.sort();
    sorted.dedup();
    let mut required = vec!["digital signature", "key encipherment", auth];
    required.sort();
    let without_rsa: Vec<&str> = required.iter().copied().filter(|usage| *usage != "key encipherment").collect();
    refuse(sorted != required && sorted != without_rsa, &format!("usages did not match [{}]", required.join(" ")))
}

fn refuse(is_wrong: bool, why: &str) -> Result<(), String> {
    if is_wrong { Err(why.to_owned()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ca, tls};

    const NOW: i64 = 1_800_000_000;

    #[test]
    fn signers_check_subjects_and_usages() {
        let folder = tempfile::tempdir().unwrap();
        let pki = Pki::open(folder.path(), vec!["localhost".into()], NOW).unwrap();
        let request = ca::request(&ca::new_key().unwrap()).unwrap();
        let ask = |signer: &'static str, usages: &[&'static str]| {
            sign(&pki, &SigningRequest { signer, request: &request, usages: usages.to_vec(), lifetime_secs: None }, NOW)
        };
        let signed =
            ask("kubernetes.io/kube-apiserver-client", &["client auth", "digital signature"]).unwrap().unwrap();
        let verifier = tls::ChainVerifier::new(pki.client_ca.anchors()).unwrap();
        verifier.accepts(&tls::certificates(&signed).unwrap(), NOW).unwrap();
        assert_eq!(
            ask("kubernetes.io/kube-apiserver-client", &["client auth", "server auth"]).unwrap(),
            Err("invalid usage for client certificate: server auth".into())
        );
        assert_eq!(
            ask("kubernetes.io/kubelet-serving", &["server auth", "digital signature"]).unwrap(),
            Err("subject organization is not system:nodes".into())
        );
        assert_eq!(ask("example.com/mine", &[]), None);
    }

    /// Created with OpenSSL: a P-384 key, signed with SHA-256, `O=one, O=two, OU=unit, emailAddress=a@example.com,
    /// CN=first, CN=ann`, names of four types, and unknown extensions.
    const UNUSUAL: &str = "\
-----BEGIN CERTIFICATE REQUEST-----
MIICKzCCAbECAQAwZzEMMAoGA1UECgwDb25lMQwwCgYDVQQKDAN0d28xDTALBgNV
BAsMBHVuaXQxHDAaBgkqhkiG9w0BCQEWDWFAZXhhbXBsZS5jb20xDjAMBgNVBAMM
BWZpcnN0MQwwCgYDVQQDDANhbm4wdjAQBgcqhkjOPQIBBgUrgQQAIgNiAAQMXm+y
UYwPnC1TwxHxmvOxeDLPYzKfaU7s41Oq9eHS5jrQsVqopL83u/tLFO8jVFkhxbyB
cmkSyCkDmlvXRvFOSxZCZl0iFwIVBHX5+9Ycu8QuVhhlfngOK4Buhgkitn6ggcow
gccGCSqGSIb3DQEJDjGBuTCBtjBJBgNVHREEQjBAgglhLmV4YW1wbGWHBAoAAAGH
EP0AAAAAAAAAAAAAAAAAAAGBDWFAZXhhbXBsZS5jb22GDHNwaWZmZTovL3gveTAd
BgNVHQ4EFgQUsIJTWFQVoHmwGLDYduK1ml4HFvwwEQYIKwYBBQUHARgEBTADAgEF
MAsGA1UdDwQEAwIHgDAYBgNVHSUEETAPBggrBgEFBQcDAgYDKgMEMBAGA1UdIAQJ
MAcwBQYDKgMEMAoGCCqGSM49BAMCA2gAMGUCMCqcrpzYeM5KdZcOHuBGqh8CjRXO
Gm7Ral8HQ0UveXtUl0Iv77LIj+x113D3ovyR1gIxANDUB63veYoSH9HBGk3/e6mI
xDSf1prm6/LM57dIgbHjDH6vB1jdrCZZNxVbgOgAOg==
-----END CERTIFICATE REQUEST-----
";

    #[test]
    fn only_requested_subjects_and_names_are_signed() {
        let folder = tempfile::tempdir().unwrap();
        let pki = Pki::open(folder.path(), vec!["localhost".into()], NOW).unwrap();
        let signer = "kubernetes.io/kube-apiserver-client";
        let ask = SigningRequest { signer, request: UNUSUAL, usages: vec!["client auth"], lifetime_secs: None };
        let signed = sign(&pki, &ask, NOW).unwrap().unwrap();
        let chain = tls::certificates(&signed).unwrap();
        tls::ChainVerifier::new(pki.client_ca.anchors()).unwrap().accepts(&chain, NOW).unwrap();

        let facts = x509::certificate_info(&chain[0]).unwrap();
        assert_eq!((facts.common_name.as_str(), facts.organizations.join(" ").as_str()), ("ann", "one two"));
        assert_eq!(facts.sans, ["10.0.0.1", "a.example", "fd00::1"]);
        let (_, certificate) = x509_parser::parse_x509_certificate(&chain[0]).unwrap();
        assert_eq!(certificate.subject().to_string(), "O=one, O=two, OU=unit, CN=ann");
        let request = x509_parser::pem::parse_x509_pem(UNUSUAL.as_bytes()).unwrap().1.contents;
        let key = certificate.public_key().raw;
        assert!(request.windows(key.len()).any(|part| part == key), "the public key differs from the request's");
        assert_eq!(certificate.extensions().len(), 5, "{:?}", certificate.extensions());
    }

    /// A request for `O=organization, CN=name`.
    fn request_of(organization: &str, name: &str, alternative_names: Vec<rcgen::SanType>) -> String {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::OrganizationName, organization);
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.subject_alt_names = alternative_names;
        params.serialize_request(&rcgen::KeyPair::generate().unwrap()).unwrap().pem().unwrap()
    }

    #[test]
    fn a_kubelet_gets_only_the_certificate_of_a_node() {
        use rcgen::SanType::{DnsName, IpAddress, Rfc822Name, URI};
        const CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
        const SERVING: &str = "kubernetes.io/kubelet-serving";

        let folder = tempfile::tempdir().unwrap();
        let pki = Pki::open(folder.path(), vec!["localhost".into()], NOW).unwrap();
        let host = || DnsName("n1".try_into().unwrap());
        let of_node = |names| request_of("system:nodes", "system:node:n1", names);

        for (signer, request, usages, refusal) in [
            (CLIENT, of_node(vec![]), "client auth,digital signature", ""),
            (CLIENT, of_node(vec![]), "key encipherment,client auth,digital signature", ""),
            (CLIENT, of_node(vec![]), "client auth", "usages"),
            (CLIENT, of_node(vec![]), "client auth,digital signature,server auth", "usages"),
            (CLIENT, request_of("system:masters", "system:node:n1", vec![]), "", "subject organization"),
            (CLIENT, request_of("system:nodes", "admin", vec![]), "", "subject common name"),
            (CLIENT, of_node(vec![host()]), "", "DNS"),
            (CLIENT, of_node(vec![IpAddress([10, 0, 0, 1].into())]), "", "IP"),
            (CLIENT, of_node(vec![Rfc822Name("a@b".try_into().unwrap())]), "", "Email"),
            (CLIENT, of_node(vec![URI("spiffe://a".try_into().unwrap())]), "", "URI"),
            (SERVING, of_node(vec![host()]), "server auth,digital signature", ""),
            (SERVING, of_node(vec![]), "", "DNS or IP"),
            (SERVING, of_node(vec![host()]), "client auth,digital signature", "usages"),
            (
                SERVING,
                request_of("system:nodes", "admin", vec![host()]),
                "server auth,digital signature",
                "subject common",
            ),
        ] {
            let ask =
                SigningRequest { signer, request: &request, usages: usages.split(',').collect(), lifetime_secs: None };
            let why = sign(&pki, &ask, NOW).unwrap().err().unwrap_or_default();
            assert!(why.starts_with(refusal) && why.is_empty() == refusal.is_empty(), "{signer} {usages}: {why}");

            // The approver goes by this.
            let is_of_node = signer == CLIENT && refusal.is_empty();
            assert_eq!(node_of(&ask).as_deref(), is_of_node.then_some("system:node:n1"), "{signer} {usages}: {why}");
        }
    }
}
