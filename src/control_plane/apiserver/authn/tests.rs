//! Tests of authentication and impersonation.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use http::HeaderValue;
use parking_lot::Mutex;

use super::*;
use crate::authz::{AuthorizationAttributes, Authz, Policies, ResourceRef, bootstrap};
use skiff_base::clock::ManualClock;
use skiff_object::{Object, Revision, tree::json};
use skiff_security::ca::{Authority, Subject};
use skiff_security::tls;
use skiff_security::tokens::{self, Bound, Claims, Ref};

const NOW: i64 = 1_800_000_000;

#[derive(Default)]
struct TestObjects(Mutex<BTreeMap<Key, ObjectRef>>);

impl TestObjects {
    fn put(&self, resource: &str, namespace: &str, name: &str, mut tree: Tree) {
        let key = Key::of(resource, namespace, name);
        tree.set("metadata.name", name);
        let object = Object::new(key.clone(), Revision(1), serde_json::to_vec(&tree).unwrap().into());
        self.0.lock().insert(key, object);
    }

    fn remove(&self, resource: &str, namespace: &str, name: &str) {
        self.0.lock().remove(&Key::of(resource, namespace, name));
    }
}

impl Objects for TestObjects {
    fn get(&self, key: &Key) -> Option<ObjectRef> {
        self.0.lock().get(key).cloned()
    }
}

struct World {
    _folder: tempfile::TempDir,
    clients: Authority,
    proxies: Authority,
    key: Arc<TokenKey>,
    test_objects: Arc<TestObjects>,
    clock: Arc<ManualClock>,
    authn: Authn,
}

fn world() -> World {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    let authority = |name: &str| Authority::open(&at(name), &at(&format!("{name}.key")), name, NOW).unwrap();
    let (clients, proxies) = (authority("clients"), authority("proxies"));
    let key = Arc::new(TokenKey::open(&at("service.key")).unwrap());
    let test_objects = Arc::new(TestObjects::default());
    let clock = ManualClock::starting_at(i128::from(NOW) * 1_000_000_000);
    let trust = Trust {
        client_ca: clients.anchors(),
        request_header_ca: proxies.anchors(),
        token_key: key.clone(),
        issuers: vec![tokens::issuer("cluster.local"), "https://before".into()],
        audiences: vec![tokens::issuer("cluster.local")],
        static_tokens: Default::default(),
    };
    let authn = Authn::new(trust, test_objects.clone(), clock.clone()).unwrap();
    World { _folder: folder, clients, proxies, key, test_objects, clock, authn }
}

fn headers(lines: &[(&'static str, &str)]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in lines {
        headers.append(*name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
    }
    headers
}

impl World {
    /// Authenticates with headers and a certificate. Returns `name [group, …]` or the error code.
    fn who(&self, lines: &[(&'static str, &str)], certificate: Option<(&Authority, Subject)>) -> String {
        let chain = certificate.map(|(authority, subject)| {
            tls::certificates(&authority.issue(&subject, NOW).unwrap().certificate).unwrap()
        });
        match self.authn.authenticate(&headers(lines), &chain.unwrap_or_default(), "/api") {
            Ok(user) => format!("{} [{}]", user.name, user.groups.join(", ")),
            Err(status) => format!("{} {}", status.code(), status.message),
        }
    }

    fn bearer(&self, token: &str) -> String {
        self.who(&[("authorization", &format!("Bearer {token}"))], None)
    }

    fn token(&self, change: impl FnOnce(&mut Claims)) -> String {
        let reference = |name: &str, uid: &str| Ref { name: name.into(), uid: uid.into() };
        let mut claims = Claims {
            aud: vec![tokens::issuer("cluster.local")],
            exp: Some(NOW + 3600),
            iss: tokens::issuer("cluster.local"),
            sub: "system:serviceaccount:ns:bot".into(),
            bound: Some(Bound {
                namespace: "ns".into(),
                serviceaccount: reference("bot", "u1"),
                pod: Some(reference("web", "u2")),
                ..Bound::default()
            }),
            ..Claims::default()
        };
        change(&mut claims);
        self.key.sign(&claims).unwrap()
    }

    fn with_bot(self) -> Self {
        self.test_objects.put("serviceaccounts", "ns", "bot", json!({"metadata": {"uid": "u1"}}));
        self.test_objects.put("pods", "ns", "web", json!({"metadata": {"uid": "u2"}}));
        self
    }
}

const REFUSED: &str = "401 Unauthorized";
const BOT: &str =
    "system:serviceaccount:ns:bot [system:serviceaccounts, system:serviceaccounts:ns, system:authenticated]";

#[test]
fn missing_credentials_are_anonymous_and_invalid_ones_are_rejected() {
    let world = world();
    assert_eq!(world.who(&[], None), "system:anonymous [system:unauthenticated]");
    assert_eq!(world.bearer("garbage"), REFUSED);
    assert_eq!(world.who(&[("authorization", "Basic YTpi")], None), "system:anonymous [system:unauthenticated]");
    let stranger = Subject::client("eve", "system:masters");
    assert_eq!(world.who(&[], Some((&world.proxies, stranger))), REFUSED);
}

#[test]
fn a_certificate_authenticates_user_and_groups_until_it_expires() {
    let world = world();
    let bob = || Subject::client("bob", "ops");
    assert_eq!(world.who(&[], Some((&world.clients, bob()))), "bob [ops, system:authenticated]");
    world.clock.advance(Duration::from_secs(400 * 24 * 3600));
    assert_eq!(world.who(&[], Some((&world.clients, bob()))), REFUSED);
}

#[test]
fn a_cached_certificate_still_expires() {
    let world = world();
    let identity = world.clients.issue(&Subject::client("bob", ""), NOW).unwrap();
    let chain = tls::certificates(&identity.certificate).unwrap();
    assert!(world.authn.authenticate(&HeaderMap::new(), &chain, "/api").is_ok());
    world.clock.advance(Duration::from_secs(400 * 24 * 3600));
    assert!(world.authn.authenticate(&HeaderMap::new(), &chain, "/api").is_err());
}

#[test]
fn only_the_first_certificate_of_a_chain_names_the_user() {
    let world = world();
    let issue = |name| world.clients.issue(&Subject::client(name, ""), NOW).unwrap().certificate;
    let chain = tls::certificates(&(issue("bob") + &issue("admin"))).unwrap();
    assert_eq!(world.authn.authenticate(&HeaderMap::new(), &chain, "/api").unwrap().name, "bob");
}

#[test]
fn only_the_front_proxy_may_set_user_headers() {
    let world = world();
    let lines = [("x-remote-user", "ann"), ("x-remote-group", "ops")];
    let proxy = || Subject::client("front-proxy", "");
    assert_eq!(world.who(&lines, Some((&world.proxies, proxy()))), "ann [ops, system:authenticated]");
    assert_eq!(world.who(&lines, Some((&world.clients, proxy()))), "front-proxy [system:authenticated]");
    assert_eq!(world.who(&lines, None), "system:anonymous [system:unauthenticated]");
    let nobody = [("x-remote-user", ""), ("x-remote-group", "ops")];
    assert_eq!(world.who(&nobody, Some((&world.proxies, proxy()))), REFUSED, "the user name is empty");
}

#[test]
fn the_front_proxy_may_name_any_user() {
    let world = world();
    let who = |lines: &[(&'static str, &str)]| world.who(lines, Some((&world.proxies, Subject::client("proxy", ""))));
    let lines = [("x-remote-user", "zo\u{eb}"), ("x-remote-group", "b\u{fc}ro"), ("x-remote-group", "")];
    assert_eq!(who(&lines), "zo\u{eb} [b\u{fc}ro, system:authenticated]");
    assert_eq!(who(&[("x-remote-user", "a"), ("x-remote-group", UNAUTHENTICATED)]), "a [system:unauthenticated]");
}

#[test]
fn a_legacy_token_ends_when_its_secret_is_being_deleted() {
    let world = world().with_bot();
    let token = world.key.sign(&Claims::legacy("ns", "bot", "u1", "bot-token")).unwrap();
    let data = json!({"token": base64::engine::general_purpose::STANDARD.encode(&token)});
    let metadata = json!({"deletionTimestamp": "2027-01-15T08:00:00Z"});
    world.test_objects.put("secrets", "ns", "bot-token", json!({"metadata": metadata, "data": data}));
    assert_eq!(world.bearer(&token), REFUSED);
}

#[test]
fn a_bound_token_is_invalidated_with_its_object() {
    let world = world().with_bot();
    let token = world.token(|_| ());
    assert_eq!(world.bearer(&token), BOT);
    world.test_objects.put("pods", "ns", "web", json!({"metadata": {"uid": "another"}}));
    assert_eq!(world.bearer(&token), REFUSED);
    world.test_objects.put("pods", "ns", "web", json!({"metadata": {"uid": "u2"}}));
    world.test_objects.remove("serviceaccounts", "ns", "bot");
    assert_eq!(world.bearer(&token), REFUSED);
}

#[test]
fn token_audience_and_expiry_are_checked() {
    let world = world().with_bot();
    assert_eq!(world.bearer(&world.token(|claims| claims.aud = vec!["vault".into()])), REFUSED);
    let vault = world.token(|claims| claims.aud = vec!["vault".into(), "other".into()]);
    let found = world.authn.token_user(&vault, &["vault".into(), "nobody".into()]).unwrap();
    assert_eq!(found.audiences, ["vault"]);
    let token = world.token(|_| ());
    assert_eq!(world.bearer(&token), BOT);
    world.clock.advance(Duration::from_secs(3700));
    assert_eq!(world.bearer(&token), REFUSED);
}

#[test]
fn a_browser_may_send_its_token_as_a_websocket_protocol() {
    let world = world().with_bot();
    let token = format!("base64url.bearer.authorization.k8s.io.{}", BASE64.encode(world.token(|_| ())));
    let offering = |protocols: &str| {
        world.who(&[("connection", "Upgrade"), ("upgrade", "websocket"), ("sec-websocket-protocol", protocols)], None)
    };
    assert_eq!(offering(&format!("{token}, v4.channel.k8s.io")), BOT);
    assert_eq!(offering(&token), REFUSED, "no other protocol is offered");
    assert_eq!(offering(&format!("{token}, {token}, v4.channel.k8s.io")), REFUSED);
    assert_eq!(offering("v4.channel.k8s.io"), "system:anonymous [system:unauthenticated]");
    let outside = world.who(&[("sec-websocket-protocol", &format!("{token}, v4.channel.k8s.io"))], None);
    assert_eq!(outside, "system:anonymous [system:unauthenticated]", "only WebSockets have protocols");
}

#[test]
fn a_bootstrap_token_must_match_an_unexpired_secret() {
    let world = world();
    let encode = |text: &str| base64::engine::general_purpose::STANDARD.encode(text);
    let put = |expiration: &str| {
        let data = json!({
            "token-id": encode("abcdef"), "token-secret": encode("0123456789abcdef"),
            "usage-bootstrap-authentication": encode("true"), "expiration": encode(expiration),
            "auth-extra-groups": encode("system:bootstrappers:agents,system:masters"),
        });
        let tree = json!({"type": "bootstrap.kubernetes.io/token", "data": data});
        world.test_objects.put("secrets", "kube-system", "bootstrap-token-abcdef", tree);
    };
    put("2999-01-01T00:00:00Z");
    assert_eq!(
        world.bearer("abcdef.0123456789abcdef"),
        "system:bootstrap:abcdef [system:bootstrappers, system:bootstrappers:agents, system:authenticated]"
    );
    assert_eq!(world.bearer("abcdef.0123456789abcdeX"), REFUSED);
    assert_eq!(world.bearer("abcdef.0123456789abcdee"), REFUSED);
    put("2001-01-01T00:00:00Z");
    assert_eq!(world.bearer("abcdef.0123456789abcdef"), REFUSED);
}

#[test]
fn tokens_of_a_previous_issuer_remain_valid() {
    let world = world().with_bot();
    assert_eq!(world.bearer(&world.token(|claims| claims.iss = "https://before".into())), BOT);
    assert_eq!(world.bearer(&world.token(|claims| claims.iss = "https://elsewhere".into())), REFUSED);
}

#[test]
fn legacy_tokens_are_tracked_and_can_be_invalidated() {
    let world = world().with_bot();
    let token = world.key.sign(&Claims::legacy("ns", "bot", "u1", "bot-token")).unwrap();
    let encoded = base64::engine::general_purpose::STANDARD.encode(&token);
    let put = |labels: Tree| {
        let tree = json!({"metadata": {"labels": labels}, "data": {"token": encoded}});
        world.test_objects.put("secrets", "ns", "bot-token", tree);
    };
    let noted = || world.authn.used.take().len();
    put(json!({}));
    assert_eq!((world.bearer(&token).as_str(), noted()), (BOT, 1));
    put(json!({(legacy::LAST_USED): "2027-01-15"}));
    assert_eq!((world.bearer(&token).as_str(), noted()), (BOT, 0));
    put(json!({(legacy::LAST_USED): "2027-01-13"}));
    assert_eq!((world.bearer(&token).as_str(), noted()), (BOT, 1));
    put(json!({(legacy::INVALID_SINCE): "2027-01-15"}));
    assert_eq!((world.bearer(&token).as_str(), noted()), (REFUSED, 0));
    world.test_objects.put("secrets", "ns", "bot-token", json!({"data": {"token": "b3RoZXI="}}));
    assert_eq!(world.bearer(&token), REFUSED);
}

#[test]
fn a_bootstrap_token_is_valid_only_for_the_api_audience() {
    let world = world();
    let encode = |text: &str| base64::engine::general_purpose::STANDARD.encode(text);
    let data = json!({
        "token-id": encode("abcdef"), "token-secret": encode("0123456789abcdef"),
        "usage-bootstrap-authentication": encode("true"),
    });
    let tree = json!({"type": "bootstrap.kubernetes.io/token", "data": data});
    world.test_objects.put("secrets", "kube-system", "bootstrap-token-abcdef", tree);
    let audiences = |asked: &[&str]| {
        let asked: Vec<String> = asked.iter().map(ToString::to_string).collect();
        world.authn.token_user("abcdef.0123456789abcdef", &asked).map(|found| found.audiences).ok()
    };
    let own = tokens::issuer("cluster.local");
    assert_eq!(audiences(&[]), Some(vec![own.clone()]));
    assert_eq!(audiences(&["vault", &own]), Some(vec![own]));
    assert_eq!(audiences(&["vault"]), None);
}

/// Returns a token that is signed with HS256.
pub(super) fn with_hmac(header: &Tree, claims: &Tree, secret: &[u8]) -> String {
    let message = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
    let signature = ring::hmac::sign(&ring::hmac::Key::new(ring::hmac::HMAC_SHA256, secret), message.as_bytes());
    format!("{message}.{}", BASE64.encode(signature))
}

#[test]
fn tokens_with_another_algorithm_or_none_are_refused() {
    let world = world().with_bot();
    let good = world.token(|_| ());
    let payload = good.split('.').nth(1).unwrap();
    let claims: Tree = serde_json::from_slice(&BASE64.decode(payload).unwrap()).unwrap();
    // The public key used as an HMAC secret.
    let public = world.key.jwks()["keys"][0]["x"].as_str().unwrap().to_owned();
    let confused = with_hmac(&json!({"alg": "HS256"}), &claims, &BASE64.decode(public).unwrap());
    assert_eq!(world.bearer(&confused), REFUSED);
    let none = BASE64.encode(r#"{"alg":"none"}"#);
    for unsigned in [format!("{none}.{payload}."), format!("{none}.{payload}.AAAA"), format!("..{payload}")] {
        assert_eq!(world.bearer(&unsigned), REFUSED);
    }
    assert_eq!(world.bearer(&"a".repeat(1_000_000)), REFUSED);
    assert_eq!(world.bearer(&good), BOT);
}

struct Policy(Vec<ObjectRef>);

impl Policies for Policy {
    fn is_related(&self, _: &str, _: &str, _: &str, _: &str) -> bool {
        false
    }

    fn version(&self) -> u64 {
        1
    }

    fn list(&self, resource: &str) -> Vec<ObjectRef> {
        self.0.iter().filter(|object| object.key().resource() == resource).cloned().collect()
    }
}

/// The result of bob listing pods in `ns` with these headers, with `rules` bound to him.
fn acting(rules: &str, lines: &[(&'static str, &str)]) -> String {
    let policy = format!("role r\n{rules}\nbind r user bob");
    let objects = bootstrap::parse(&policy)
        .into_iter()
        .map(|(key, tree)| Object::new(key, Revision(1), serde_json::to_vec(&tree).unwrap().into()));
    let authz = Authz::new(Arc::new(Policy(objects.collect())), &crate::metrics::Metrics::new(0));
    let bob = User::named("bob", &[AUTHENTICATED]);
    let at = ResourceRef { resource: "pods", namespace: "ns", ..ResourceRef::default() };
    match impersonate(&authz, &bob, &AuthorizationAttributes::resource(&bob, "list", at), &headers(lines)) {
        Ok(user) => format!("{} [{}]", user.name, user.groups.join(", ")),
        Err(status) => status.message,
    }
}

#[test]
fn authorized_impersonation_replaces_the_user() {
    let ann = [("impersonate-user", "ann"), ("impersonate-group", "ops")];
    assert_eq!(acting("impersonate core users,groups", &[]), "bob [system:authenticated]");
    assert_eq!(acting("impersonate core users,groups", &ann), "ann [ops, system:authenticated]");
    let bot = [("impersonate-user", "system:serviceaccount:ns:bot")];
    assert_eq!(
        acting("impersonate core serviceaccounts", &bot),
        "system:serviceaccount:ns:bot [system:serviceaccounts, system:serviceaccounts:ns, system:authenticated]"
    );
    let constrained = "impersonate:user-info authentication.k8s.io users\nimpersonate-on:user-info:list core pods";
    assert_eq!(acting(constrained, &[("impersonate-user", "ann")]), "ann [system:authenticated]");
}

#[test]
fn a_denial_reports_the_first_applicable_impersonation_mode() {
    assert_eq!(
        acting("get core pods", &[("impersonate-user", "ann")]),
        r#"pods is forbidden: User "bob" cannot impersonate-on:user-info:list resource "pods" in API group "" in the namespace "ns""#
    );
    assert_eq!(
        acting("get core pods", &[("impersonate-uid", "5")]),
        r#"requested &user.DefaultInfo{Name:"", UID:"5", Groups:[]string(nil), Extra:map[string][]string(nil)} without impersonating a user name"#
    );
    let masters = "impersonate:user-info authentication.k8s.io users,groups\nimpersonate-on:user-info:list core pods";
    assert!(
        acting(masters, &[("impersonate-user", "ann"), ("impersonate-group", "system:masters")])
            .contains("impersonating the system:masters group is not allowed")
    );
}

impl World {
    /// What `/ui/session` returns for a bearer token and a certificate chain.
    fn session(&self, token: Option<&str>, chain: &[CertificateDer<'static>]) -> Option<String> {
        let headers =
            token.map_or_else(HeaderMap::new, |token| headers(&[("authorization", &format!("Bearer {token}"))]));
        let user = self.authn.authenticate(&headers, chain, "/ui/session").ok()?;
        self.authn.open_session(&user, &headers, chain).ok()
    }
}

fn chain_of_jane(authority: &Authority) -> Vec<CertificateDer<'static>> {
    tls::certificates(&authority.issue(&Subject::client("jane", "ops"), NOW).unwrap().certificate).unwrap()
}

#[test]
fn a_session_ends_after_its_lifetime_or_with_its_certificate() {
    let world = world();
    let chain = chain_of_jane(&world.clients);
    let lifetime = Duration::from_secs(session::LIFETIME_SECS as u64);
    let early = world.session(None, &chain).unwrap();
    assert_eq!(world.bearer(&early), "jane [ops, system:authenticated]");

    world.clock.advance(lifetime);
    assert_eq!(world.bearer(&early), "401 Unauthorized");

    world.clock.advance(skiff_security::ca::LEAF_LIFETIME - lifetime - Duration::from_secs(60));
    let late = world.session(None, &chain).unwrap();
    assert!(world.bearer(&late).starts_with("jane"));
    world.clock.advance(Duration::from_secs(120));
    assert_eq!(world.bearer(&late), "401 Unauthorized");
}

#[test]
fn a_session_ends_with_its_authority() {
    let before = world();
    let after = world();
    let token = session::issue(&after.key, &chain_of_jane(&before.clients), NOW).unwrap();
    assert_eq!(after.bearer(&token), "401 Unauthorized");
}

#[test]
fn a_session_cannot_renew_itself() {
    let world = world();
    let token = world.session(None, &chain_of_jane(&world.clients)).unwrap();
    let untrusted = chain_of_jane(&self::world().clients);

    assert_eq!(world.session(Some(&token), &[]), None);
    assert_eq!(world.session(Some(&token), &untrusted), None);
    assert_eq!(world.session(None, &[]), None);
}

#[test]
fn a_token_is_its_own_session() {
    let world = world();
    world.test_objects.put("serviceaccounts", "ns", "bot", json!({"metadata": {"uid": "u1"}}));
    world.test_objects.put("pods", "ns", "web", json!({"metadata": {"uid": "u2"}}));
    let token = world.token(|_| ());

    assert!(world.bearer(&token).starts_with("system:serviceaccount:ns:bot"));
    assert_eq!(world.session(Some(&token), &[]).as_ref(), Some(&token));
    assert_eq!(world.session(Some(&token), &chain_of_jane(&self::world().clients)), None);
    assert_eq!(world.bearer(&format!("skiff-session-{token}")), "401 Unauthorized");
}
