//! Verification of backends and clients. One proxy is the backend of another.

use super::gateway::{PLAIN, gateway, gateway_with, own_reasons, reasons, route, status};
use super::*;

const SECURE: &str = "{name: https, port: $https, protocol: HTTPS, tls: {certificateRefs: [{name: own}]}}";
const TRUSTED: &str = "caCertificateRefs: [{kind: ConfigMap, name: ca}]";

fn authority(pem: &str) -> String {
    format!("- {{kind: ConfigMap, name: ca, data: {{ca.crt: {pem:?}}}}}\n")
}

fn policy(name: &str, validation: &str) -> String {
    format!(
        "- {{kind: BackendTLSPolicy, name: {name}, spec: {{targetRefs: [{{name: inner}}], validation: {{{TRUSTED}, {validation}}}}}}}\n"
    )
}

fn validating(mode: &str) -> String {
    gateway_with(&[SECURE], &format!("tls: {{frontend: {{default: {{validation: {{{TRUSTED}, mode: {mode}}}}}}}}}"))
}

/// The outer proxy, the inner one, and the certificate of that.
async fn chain() -> (Proxy, Proxy, String) {
    let (mut outer, mut inner) = (Proxy::new().await, Proxy::new().await);
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(["inner".to_owned()]).unwrap();
    params.subject_alt_names.push(rcgen::SanType::URI("spiffe://test/inner".try_into().unwrap()));
    let pem = params.self_signed(&key).unwrap().pem();
    inner.base += &(secret("own", &pem, &key.serialize_pem()) + &route("HTTP r", &[("c", "")]));
    inner.apply(&gateway(&[SECURE]));
    connect(inner.https).await;
    outer.service("inner", &[inner.https]);
    outer.base += &route("HTTP r", &[("inner", "")]);
    (outer, inner, pem)
}

#[tokio::test]
async fn backends_are_verified_by_the_current_policy() {
    let (mut outer, _inner, pem) = chain().await;
    let other = certificate("inner").0;
    for (trusted, validation, expected) in [
        (pem.as_str(), "hostname: inner", "<c>"),
        (&other, "hostname: inner", "502 Bad"),
        (&pem, "hostname: wrong", "502 Bad"),
        (&pem, "hostname: wrong, subjectAltNames: [{hostname: inner}]", "<c>"),
        (&pem, "hostname: wrong, subjectAltNames: [{uri: 'spiffe://test/inner'}]", "<c>"),
        (&pem, "hostname: inner, subjectAltNames: [{uri: 'spiffe://test/wrong'}]", "502 Bad"),
        ("no PEM", "hostname: inner", "500 Internal"),
    ] {
        outer.apply(
            &[gateway(&[PLAIN]), authority(trusted), policy("old", validation), policy("new", "hostname: x")].concat(),
        );
        outer.check(&[("web/", expected)]).await;
    }
    assert_eq!(reasons(&outer, "old"), ["NoValidCACertificate InvalidCACertificateRef"]);
    assert_eq!(reasons(&outer, "new"), ["Conflicted ResolvedRefs"]);
}

#[tokio::test]
async fn client_certificates_are_presented_and_required() {
    let (mut outer, mut inner, pem) = chain().await;
    let [(known, known_key), (unknown, unknown_key)] = ["client"; 2].map(certificate);
    outer.base += &(authority(&pem) + &policy("p", "hostname: inner"));
    outer.base += &(secret("known", &known, &known_key) + &secret("unknown", unknown, &unknown_key));
    for (mode, client, expected) in [
        ("AllowValidOnly", "{name: known}", "<c>"),
        ("AllowValidOnly", "{name: unknown}", "502 Bad"),
        ("AllowValidOnly", "null", "502 Bad"),
        ("AllowInsecureFallback", "{name: unknown}", "<c>"),
        ("AllowInsecureFallback", "null", "<c>"),
        ("AllowInsecureFallback", "{name: missing}", "500 Internal"),
    ] {
        inner.apply(&(authority(&known) + &validating(mode)));
        outer.apply(&gateway_with(&[PLAIN], &format!("tls: {{backend: {{clientCertificateRef: {client}}}}}")));
        outer.check(&[("web/", expected)]).await;
    }
    assert_eq!(own_reasons(status(&outer, "gw")), "Accepted Programmed InvalidClientCertificateRef");
    inner.apply(&validating("AllowValidOnly"));
    assert_eq!(reasons(&inner, "gw"), ["NoValidCACertificate InvalidCACertificateRef Invalid NoConflicts"]);
}

#[tokio::test]
async fn a_connection_to_an_ingress_does_not_reach_a_validating_listener() {
    let (_, mut proxy, pem) = chain().await;
    proxy.apply(
        &[authority(&pem), validating("AllowValidOnly"), ingress("i", "inner/ a", "tls: [{secretName: own}]")].concat(),
    );
    for (url, expected) in [("inner/", "<a>"), ("web/", "421 Mis")] {
        let response = exchange(proxy.tls("inner", &pem, "http/1.1").await.unwrap(), &request(url)).await;
        assert!(response.contains(expected), "{response}");
    }
}
