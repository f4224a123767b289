//! Tests with an OIDC issuer on loopback, over TLS.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use rcgen::KeyPair;

use super::*;
use crate::authn::AUTHENTICATED;
use crate::loopback::{Loopback, serve};
use skiff_object::tree::{Tree, json};

const NOW: i64 = 1_800_000_000;

/// A key pair with an ID.
struct Signer {
    id: String,
    pair: KeyPair,
}

impl Signer {
    fn new(id: &str) -> Self {
        Self { id: id.into(), pair: skiff_security::keys::generate().unwrap() }
    }

    fn jwk(&self) -> Tree {
        let point = self.pair.public_key_raw();
        json!({
            "kty": "EC", "crv": "P-256", "use": "sig", "alg": "ES256", "kid": self.id,
            "x": BASE64.encode(&point[1..33]), "y": BASE64.encode(&point[33..65]),
        })
    }

    fn sign(&self, claims: &Tree) -> String {
        let header = Header { kid: Some(self.id.clone()), ..Header::new(Algorithm::ES256) };
        skiff_security::jwt::encode(&header, claims, &EncodingKey::from_ec_der(self.pair.serialized_der())).unwrap()
    }
}

/// An issuer that serves its keys.
struct TestIssuer {
    url: String,
    authority: String,
    keys: Arc<Mutex<Vec<Tree>>>,
    asked: Arc<AtomicUsize>,
    scope: Scope,
}

impl TestIssuer {
    async fn start(signer: &Signer) -> Self {
        let keys = Arc::new(Mutex::new(vec![signer.jwk()]));
        let asked = Arc::new(AtomicUsize::new(0));
        let (served, count, own) = (keys.clone(), asked.clone(), Arc::new(OnceLock::<String>::new()));
        let issuer = own.clone();
        let serving = serve(move |path, _| {
            let issuer = issuer.get().unwrap();
            if path == "/.well-known/openid-configuration" {
                return (200, json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys")}).to_string());
            }
            count.fetch_add(1, Ordering::SeqCst);
            if let Some(token) = path.strip_prefix("/echo/") {
                return (200, token.to_owned());
            }
            (200, json!({"keys": served.lock().clone()}).to_string())
        });
        let (Loopback { url, authority }, working) = serving.await;
        let scope = Scope::root("issuer");
        scope.spawn("issuer", working);
        own.set(url.clone()).unwrap();
        Self { url, authority, keys, asked, scope }
    }

    /// A configuration that trusts this issuer, with `mapping` added to its entry.
    fn config(&self, mapping: &str) -> String {
        let authority = json!(self.authority);
        format!(
            "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\njwt:\n- issuer:\n    url: {}\n    audiences: [skiff, other]\n    audienceMatchPolicy: MatchAny\n    certificateAuthority: {authority}\n{mapping}",
            self.url
        )
    }

    async fn trusted_issuers(&self, mapping: &str) -> Issuers {
        let issuers = Issuers::new(Config::parse(&self.config(mapping), &[]).unwrap(), &self.scope).unwrap();
        issuers.refresh().await.unwrap();
        issuers
    }

    fn claims(&self) -> Tree {
        json!({
            "iss": self.url, "aud": "skiff", "exp": NOW + 60, "sub": "17", "email": "ann@example.com",
            "groups": ["ops", "dev"], "jti": "t1",
        })
    }
}

const PLAIN: &str = "  claimMappings: {username: {claim: sub, prefix: 'oidc:'}, groups: {claim: groups, prefix: ''}}";

fn outcome(issuers: &Issuers, token: &str, now: i64) -> String {
    match issuers.user(token, now) {
        None => "nobody's".into(),
        Some(Err(why)) => why.to_string(),
        Some(Ok(user)) => format!("{} [{}] {:?}", user.name, user.groups.join(", "), user.extra),
    }
}

#[tokio::test]
async fn a_token_authenticates_its_user_until_it_expires() {
    let signer = Signer::new("a");
    let issuing = TestIssuer::start(&signer).await;
    let issuers = issuing.trusted_issuers(PLAIN).await;
    let token = signer.sign(&issuing.claims());
    assert_eq!(
        outcome(&issuers, &token, NOW),
        r#"oidc:17 [ops, dev, system:authenticated] {"authentication.kubernetes.io/credential-id": ["JTI=t1"]}"#
    );
    // A cached token expires too.
    assert_eq!(outcome(&issuers, &token, NOW + 61), "oidc: token is expired");
    assert_eq!(outcome(&issuers, "a.b.c", NOW), "nobody's");
}

#[tokio::test]
async fn invalid_signatures_and_claims_are_rejected() {
    let signer = Signer::new("a");
    let issuing = TestIssuer::start(&signer).await;
    let issuers = issuing.trusted_issuers(PLAIN).await;
    let claims = issuing.claims();
    let of = |token: &str| outcome(&issuers, token, NOW);
    // Wrong key with the same ID, wrong issuer, wrong audience, no expiry.
    assert_eq!(of(&Signer::new("a").sign(&claims)), "oidc: failed to verify signature");
    let with = |field: &str, value: Tree| {
        let mut claims = claims.clone();
        claims[field] = value;
        of(&signer.sign(&claims))
    };
    assert_eq!(with("iss", "https://elsewhere".into()), "nobody's");
    assert!(with("aud", "vault".into()).starts_with("oidc: expected audience"));
    assert!(with("aud", json!(["vault", "other"])).starts_with("oidc:17 "));
    assert_eq!(with("exp", Tree::Null), "oidc: token has no expiry");
    assert_eq!(with("nbf", (NOW + 400).into()), "oidc: current time is before the token's nbf");
    // The public key as a shared secret, and no signature at all.
    let header = json!({"alg": "HS256", "kid": "a"});
    let confused = crate::authn::tests::with_hmac(&header, &claims, signer.pair.public_key_raw());
    assert_eq!(of(&confused), "oidc: id token signed with unsupported algorithm HS256");
    let part = |tree: Tree| BASE64.encode(tree.to_string());
    let unsigned = format!("{}.{}.", part(json!({"alg": "none"})), part(claims.clone()));
    assert_eq!(of(&unsigned), "nobody's");
    // A truncated or modified token.
    let token = signer.sign(&claims);
    assert!(of(&token[..token.len() - 2]).contains("failed to verify signature"));
}

#[tokio::test]
async fn an_unknown_key_id_triggers_a_rate_limited_key_refresh() {
    let old = Signer::new("old");
    let issuing = TestIssuer::start(&old).await;
    let issuers = issuing.trusted_issuers(PLAIN).await;
    let new = Signer::new("new");
    let token = new.sign(&issuing.claims());
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    issuing.keys.lock().push(new.jwk());
    issuers.prepare_for(&token, NOW).await;
    assert!(outcome(&issuers, &token, NOW).starts_with("oidc:17 "));
    let before = issuing.asked.load(Ordering::SeqCst);
    for n in 0..20 {
        issuers.prepare_for(&Signer::new(&format!("unknown-{n}")).sign(&issuing.claims()), NOW).await;
    }
    assert!(issuing.asked.load(Ordering::SeqCst) <= before + 1);
}

#[tokio::test]
async fn expressions_map_and_check_claims_and_users() {
    let signer = Signer::new("a");
    let issuing = TestIssuer::start(&signer).await;
    let issuers = issuing
        .trusted_issuers(
            "  claimValidationRules:
  - {expression: \"claims.?email_verified.orValue(true) == true\", message: not verified}
  - {claim: hd, requiredValue: example.com}
  claimMappings:
    username: {expression: \"claims.email + ':' + claims.sub\"}
    groups: {expression: \"claims.groups.map(g, 'x-' + g)\"}
    uid: {claim: sub}
    extra: [{key: example.org/tenant, valueExpression: \"claims.hd\"}, {key: example.org/none, valueExpression: \"''\"}]
  userValidationRules:
  - {expression: \"!user.username.startsWith('system:')\", message: no system users}",
        )
        .await;
    let mut claims = issuing.claims();
    assert!(
        outcome(&issuers, &signer.sign(&claims), NOW).starts_with("oidc: expression 'claims.hd' resulted in error")
    );
    claims["hd"] = "example.org".into();
    assert!(outcome(&issuers, &signer.sign(&claims), NOW).contains("required claim hd value does not match"));
    claims["hd"] = "example.com".into();
    let user = issuers.user(&signer.sign(&claims), NOW).unwrap().unwrap();
    assert_eq!((user.name.as_str(), user.uid.as_str()), ("ann@example.com:17", "17"));
    assert_eq!(user.groups, ["x-ops", "x-dev", AUTHENTICATED]);
    assert_eq!(user.extra["example.org/tenant"], ["example.com"]);
    assert!(!user.extra.contains_key("example.org/none"));
    claims["email_verified"] = false.into();
    assert!(outcome(&issuers, &signer.sign(&claims), NOW).contains("not verified"));
    claims["email_verified"] = true.into();
    claims["email"] = "system:admin".into();
    assert!(outcome(&issuers, &signer.sign(&claims), NOW).contains("no system users"));
}

#[test]
fn an_invalid_configuration_reports_all_errors() {
    let parse = |text: &str| {
        let text = format!("apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\n{text}");
        Config::parse(&text, &["https://own".into()]).unwrap_err()
    };
    let outcome = parse(
        "jwt:
- issuer: {url: 'http://a', audiences: []}
  claimMappings: {username: {claim: sub}}
- issuer: {url: 'https://own', audiences: [a, b]}
  claimMappings: {username: {expression: 'claims.email'}, extra: [{key: k8s.io/x, valueExpression: \"'v'\"}]}
  userValidationRules: [{expression: 'user.nme == \"\"'}]
anonymous: {enabled: false, conditions: [{path: /livez}]}",
    );
    for part in [
        "jwt[0].issuer.url: Invalid value: \"http://a\": URL scheme must be https",
        "jwt[0].issuer.audiences: Required value: at least one jwt[0].issuer.audiences is required",
        "jwt[0].claimMappings.username.prefix: Required value",
        "jwt[1].issuer.url: Invalid value: \"https://own\": URL must not overlap with disallowed issuers",
        "jwt[1].issuer.audienceMatchPolicy: Invalid value: \"\": audienceMatchPolicy must be MatchAny",
        "claims.email_verified must be used",
        "are reserved for Kubernetes use",
        "undefined field 'nme'",
        "anonymous.conditions: Invalid value",
    ] {
        assert!(outcome.contains(part), "{part} is missing in {outcome}");
    }
    assert_eq!(parse("jwtt: []"), "strict decoding error: unknown field \"jwtt\"");
}

#[test]
fn anonymous_access_can_be_restricted_to_paths() {
    let text = "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\nanonymous: {enabled: true, conditions: [{path: /livez}]}";
    let anonymous = Config::parse(text, &[]).unwrap().anonymous;
    assert!(anonymous.allows("/livez") && !anonymous.allows("/livez/etcd") && !anonymous.allows("/api"));
    assert!(Anonymous::default().allows("/api"));
}

#[test]
fn times_may_be_quoted_and_google_may_omit_its_scheme() {
    let check = |name: &str, value: Tree| {
        let mut claims = json!({"iss": "https://accounts.google.com", "aud": "a", "exp": NOW});
        claims[name] = value;
        keys::check(&claims, "https://accounts.google.com", &["a".into()], NOW)
    };
    assert_eq!(check("iss", "accounts.google.com".into()), Ok(NOW));
    assert_eq!(check("exp", (NOW + 1).to_string().into()), Ok(NOW + 1));
    assert!(check("nbf", (NOW + 3600).to_string().into()).is_err());
    assert!(check("nbf", "soon".into()).is_err());
}

#[tokio::test]
async fn the_anonymous_user_is_not_authenticated_and_an_empty_id_is_none() {
    let signer = Signer::new("a");
    let issuing = TestIssuer::start(&signer).await;
    let issuers = issuing.trusted_issuers("  claimMappings: {username: {claim: sub, prefix: ''}}").await;
    let mut claims = issuing.claims();
    claims["sub"] = "system:anonymous".into();
    claims["jti"] = "".into();
    assert_eq!(outcome(&issuers, &signer.sign(&claims), NOW), "system:anonymous [] {}");
}

/// Parses a file with one issuer.
fn with_issuer(of_issuer: &str, of_mappings: &str, more: &str) -> Result<Config, String> {
    let issuer = format!("issuer: {{url: 'https://a', audiences: [a], {of_issuer}}}");
    let mappings = format!("claimMappings: {{username: {{claim: sub, prefix: ''}}, {of_mappings}}}");
    let head = "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration";
    Config::parse(&format!("{head}\njwt:\n- {issuer}\n  {mappings}\n{more}"), &[])
}

#[test]
fn a_restriction_that_cannot_be_read_is_an_error() {
    for more in [
        "anonymous: false",
        "anonymous: {enabled: true, conditions: {path: /livez}}",
        "  claimValidationRules: {claim: hd, requiredValue: a}",
        "  userValidationRules: [{expression: 'false', expression: 'true'}]",
    ] {
        assert!(with_issuer("", "", more).unwrap_err().starts_with("strict decoding error"), "{more}");
    }
}

#[test]
fn what_has_no_effect_or_may_fail_is_a_warning() {
    let warnings = |of_issuer, of_mappings, more| with_issuer(of_issuer, of_mappings, more).unwrap().warnings.concat();
    assert_eq!(warnings("", "groups: {prefix: a}", "  claimValidationRules: [{expression: 'claims.a == 1'}]"), "");
    assert!(warnings("egressSelectorType: cluster", "", "").contains("egressSelectorType"));
    assert!(warnings("", "extra: [{key: a.b/c d, valueExpression: claims.a}]", "").contains("extra[0].key"));
    assert!(warnings("", "", "  claimValidationRules: [{expression: \"'a'\"}]").contains("no boolean"));
}

/// OpenSSL made the key and the signature.
#[test]
fn a_token_may_be_signed_on_p521() {
    let x = "AWiy3lsKmAxyd0Y-0R8_BuSh39cN07Zz-rv6H-TzQ4sDmxiCqGG79f9Nvfvum8sD0eW5pOPmRGdEa8jQxlFl7jj1";
    let y = "AJYAkFDu5ACoZdXLz-tFADsEDl7njo93dE53iIEYGYlSHsKggEg_TUzAFRLSn45KmOdZK0YzzdfLMAaXgvKwTwTY";
    let signature = concat!(
        "ACm4AizN8hu5aqtAz1pmtwXicaYXj-okYfmACcJqb1ld5KD-WinVB_Ir7CrqUBSYRDsXegJs1y2JhuqrsH4r10rx",
        "AVx4x6tH1nysmxv0xfknO8m51ajEhZkUolbalQFPI-febsBLQqG8BhVQokAtcAGO8uic4J3hqyo9tXizQa1F24Ux",
    );
    let keys = keys::Keys::read(&json!({"keys": [{"kty": "EC", "crv": "P-521", "alg": "ES512", "x": x, "y": y}]}));
    let header = BASE64.encode(r#"{"alg":"ES512"}"#);
    let token = |claims: &str| format!("{header}.{}.{signature}", BASE64.encode(claims));

    let es512 = [keys::Algorithm::Es512];
    assert_eq!(keys.verify(&token(r#"{"sub":"17"}"#), &es512), Ok(json!({"sub": "17"})));
    assert!(keys.verify(&token(r#"{"sub":"18"}"#), &es512).is_err());
    assert!(keys.verify(&token(r#"{"sub":"17"}"#), &[keys::Algorithm::Common(Algorithm::ES256)]).is_err());
}

/// Claims whose groups are in a second token by `signer`.
fn with_distributed_groups(issuing: &TestIssuer, signer: &Signer) -> Tree {
    let second = signer.sign(&json!({"iss": issuing.url, "aud": "skiff", "exp": NOW + 60, "groups": ["far"]}));
    let source = json!({"endpoint": format!("{}/echo/{second}", issuing.url), "access_token": "t"});
    json!({
        "iss": issuing.url, "aud": "skiff", "exp": NOW + 60, "sub": "17",
        "_claim_names": {"groups": "s"}, "_claim_sources": {"s": source},
    })
}

#[tokio::test]
async fn distributed_groups_are_fetched_once_and_only_for_a_valid_token() {
    let signer = Signer::new("a");
    let issuing = TestIssuer::start(&signer).await;
    let issuers = issuing.trusted_issuers(PLAIN).await;
    let claims = with_distributed_groups(&issuing, &signer);
    let before = issuing.asked.load(Ordering::SeqCst);

    issuers.prepare_for(&Signer::new("a").sign(&claims), NOW).await;
    assert_eq!(issuing.asked.load(Ordering::SeqCst), before);

    let token = signer.sign(&claims);
    for now in [NOW, NOW + 20] {
        issuers.prepare_for(&token, now).await;
        assert_eq!(outcome(&issuers, &token, now), "oidc:17 [far, system:authenticated] {}");
    }
    assert_eq!(issuing.asked.load(Ordering::SeqCst), before + 1);
}

#[tokio::test]
async fn a_token_is_rejected_without_its_distributed_groups_unless_an_expression_maps_them() {
    let signer = Signer::new("a");
    let issuing = TestIssuer::start(&signer).await;
    let token = signer.sign(&with_distributed_groups(&issuing, &Signer::new("a")));
    let by_expression = PLAIN.replace("{claim: groups, prefix: ''}", "{expression: 'claims.?groups.orValue([])'}");

    for (mapping, expected) in [
        (PLAIN, "oidc: could not expand distributed claims: failed to verify signature"),
        (by_expression.as_str(), "oidc:17 [system:authenticated] {}"),
    ] {
        let issuers = issuing.trusted_issuers(mapping).await;
        issuers.prepare_for(&token, NOW).await;
        assert_eq!(outcome(&issuers, &token, NOW), expected);
    }
}

#[tokio::test]
async fn a_failed_fetch_of_distributed_groups_is_repeated_soon() {
    let signer = Signer::new("a");
    let issuing = TestIssuer::start(&signer).await;
    let issuers = issuing.trusted_issuers(PLAIN).await;
    let token = signer.sign(&with_distributed_groups(&issuing, &Signer::new("a")));
    let before = issuing.asked.load(Ordering::SeqCst);

    for (now, fetches) in [(NOW, 1), (NOW + 1, 1), (NOW + 2, 2)] {
        issuers.prepare_for(&token, now).await;
        assert_eq!(issuing.asked.load(Ordering::SeqCst), before + fetches);
    }
}
