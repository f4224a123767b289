//! Tests of authentication and authorization webhooks on loopback, over TLS.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::super::authz::conditions::Conditions;
use super::super::authz::config::WebhookConfig;
use super::super::authz::question::Version;
use super::super::authz::{
    AuthorizationAttributes, Authorizer, AuthorizerDecision, Chain, ResourceRef, WebhookAuthorizer,
};
use super::super::loopback::{Loopback, serve};
use super::super::metrics::Metrics;
use super::super::tests::world;
use super::access::AccessWebhook;
use super::token::{TokenReviewResult, TokenWebhook};
use super::*;
use skiff_base::clock::{Clock, ManualClock};
use skiff_object::tree::json;
use skiff_object::{FieldErrors, User};

/// A webhook that responds with the result of a function.
struct TestWebhook {
    kubeconfig: Kubeconfig,
    asked: Arc<AtomicUsize>,
    clock: Arc<ManualClock>,
    metrics: Arc<Metrics>,
    scope: Scope,
}

impl TestWebhook {
    async fn start(answer: impl Fn(&Tree, usize) -> (u16, Tree) + Send + Sync + 'static) -> Self {
        let asked = Arc::new(AtomicUsize::new(0));
        let count = asked.clone();
        let serving = serve(move |_, body| {
            let turn = count.fetch_add(1, Ordering::SeqCst);
            let (code, said) = answer(&serde_json::from_slice(body).unwrap(), turn);
            (code, said.to_string())
        });
        let (Loopback { url, authority }, working) = serving.await;
        let scope = Scope::root("webhook");
        scope.spawn("webhook", working);
        let server = format!("{url}/review");
        let kubeconfig = Kubeconfig { server, authorities: Some(authority), ..Kubeconfig::default() };
        let clock = ManualClock::starting_at(0);
        Self { kubeconfig, asked, clock, metrics: Arc::new(Metrics::new(0)), scope }
    }

    fn hook(&self) -> Hook {
        Hook::new(&self.kubeconfig, &self.scope, Duration::from_secs(5), self.clock.clone()).unwrap()
    }

    fn tokens(&self, ttl_secs: u64) -> TokenWebhook {
        TokenWebhook::new(self.hook(), "v1", Duration::from_secs(ttl_secs), self.metrics.clone(), self.clock.clone())
    }

    fn access(&self, fails_closed: bool, condition: &str) -> AccessWebhook {
        let conditions: Vec<Tree> = condition.split('\n').map(|one| json!({"expression": one})).collect();
        let conditions = if condition.is_empty() { Vec::new() } else { conditions };
        let mut errors = FieldErrors::default();
        let conditions = Conditions::read(&json!({"matchConditions": conditions}), "", &mut errors);
        assert!(errors.is_empty(), "{}", errors.message());
        let config = WebhookConfig {
            kubeconfig: String::new(),
            authorized_ttl: Duration::from_secs(300),
            unauthorized_ttl: Duration::from_secs(30),
            timeout: Duration::from_secs(5),
            version: Version::V1,
            fails_closed,
            conditions,
        };
        AccessWebhook::new("w", config, self.hook(), self.metrics.clone(), self.clock.clone())
    }

    fn asked(&self) -> usize {
        self.asked.load(Ordering::SeqCst)
    }
}

/// The webhook's decision on `user` reading pods, with its reason or error.
async fn said(webhook: &AccessWebhook, user: &str) -> String {
    let user = User::named(user, &[]);
    let at = ResourceRef { resource: "pods", version: "v1", namespace: "ns", ..ResourceRef::default() };
    match webhook.authorize(&AuthorizationAttributes::resource(&user, "get", at)).await {
        AuthorizerDecision::Allowed(reason) => format!("allowed {reason}"),
        AuthorizerDecision::Denied { reason, error } => format!("denied {reason}{}", error.unwrap_or_default()),
        AuthorizerDecision::None { reason, error } => format!("nothing {reason}{}", error.unwrap_or_default()),
    }
}

fn by_name(review: &Tree, _: usize) -> (u16, Tree) {
    let status = match review.text("spec.user") {
        "ann" => json!({"allowed": true, "reason": "a friend"}),
        "bob" => json!({"allowed": false, "denied": true, "reason": "not him"}),
        "both" => json!({"allowed": true, "denied": true}),
        _ => json!({"allowed": false, "reason": "who?"}),
    };
    (201, json!({"kind": "SubjectAccessReview", "apiVersion": "authorization.k8s.io/v1", "status": status}))
}

#[tokio::test]
async fn allow_deny_and_no_opinion_are_distinguished() {
    let server = TestWebhook::start(by_name).await;
    let webhook = server.access(false, "");
    assert_eq!(said(&webhook, "ann").await, "allowed a friend");
    assert_eq!(said(&webhook, "bob").await, "denied not him");
    assert_eq!(said(&webhook, "eve").await, "nothing who?");
    let both = "denied webhook subject access review returned both allow and deny response";
    assert_eq!(said(&webhook, "both").await, both);
}

#[tokio::test]
async fn decisions_are_cached_with_separate_ttls() {
    let server = TestWebhook::start(by_name).await;
    let webhook = server.access(false, "");
    for user in ["ann", "eve", "ann", "eve"] {
        said(&webhook, user).await;
    }
    assert_eq!(server.asked(), 2);
    server.clock.advance(Duration::from_secs(31));
    said(&webhook, "ann").await;
    said(&webhook, "eve").await;
    assert_eq!(server.asked(), 3);
    server.clock.advance(Duration::from_secs(300));
    said(&webhook, "ann").await;
    assert_eq!(server.asked(), 4);
    let page = server.metrics.render();
    let line = "apiserver_authorization_webhook_evaluations_total{name=\"w\",result=\"success\"} 4\n";
    assert!(page.contains(line), "{page}");
}

#[tokio::test]
async fn webhook_errors_follow_the_failure_policy() {
    let server = TestWebhook::start(|_, _| (403, json!("go away"))).await;
    let open = said(&server.access(false, ""), "ann").await;
    assert!(open.starts_with("nothing Post \"https://localhost:") && open.ends_with("\"go away\""), "{open}");
    let closed = said(&server.access(true, ""), "ann").await;
    assert!(closed.starts_with("denied Post \""), "{closed}");
    let page = server.metrics.render();
    let line = "apiserver_authorization_webhook_evaluations_fail_open_total{name=\"w\",result=\"error\"} 1\n";
    assert!(page.contains(line), "{page}");
}

#[tokio::test]
async fn transient_errors_are_retried() {
    let server =
        TestWebhook::start(|review, turn| if turn == 0 { (500, json!("oops")) } else { by_name(review, turn) }).await;
    assert_eq!(said(&server.access(true, ""), "ann").await, "allowed a friend");
    assert_eq!(server.asked(), 2);
}

#[tokio::test]
async fn a_response_of_the_wrong_kind_is_an_error() {
    let server = TestWebhook::start(|_, _| (200, json!({"kind": "Pod", "status": {"allowed": true}}))).await;
    assert_eq!(
        said(&server.access(true, ""), "ann").await,
        "denied expected a SubjectAccessReview in the response, got \"Pod\""
    );
}

#[tokio::test]
async fn match_conditions_skip_the_webhook() {
    let server = TestWebhook::start(by_name).await;
    let webhook = server.access(true, "request.user != 'ann'");
    assert_eq!((said(&webhook, "ann").await.as_str(), server.asked()), ("nothing ", 0));
    assert_eq!(said(&webhook, "bob").await, "denied not him");
    let broken = server.access(true, "request.nonResourceAttributes.path == '/'");
    assert!(said(&broken, "ann").await.starts_with("denied cel evaluation error"));
    let page = server.metrics.render();
    for name in ["exclusions_total", "evaluation_errors_total"] {
        let line = format!("apiserver_authorization_match_condition_{name}{{type=\"Webhook\",name=\"w\"}} 1\n");
        assert!(page.contains(&line), "{page}");
    }
}

fn by_token(review: &Tree, _: usize) -> (u16, Tree) {
    let status = match review.text("spec.token") {
        "good" => {
            json!({"authenticated": true, "user": {"username": "ann", "uid": "7", "groups": ["g"], "extra": {"k": ["v"]}}})
        }
        "theirs" => json!({"authenticated": true, "user": {"username": "ann"}, "audiences": ["theirs"]}),
        "late" => json!({"authenticated": false, "error": "token expired"}),
        _ => json!({"authenticated": false}),
    };
    (200, json!({"kind": "TokenReview", "apiVersion": "authentication.k8s.io/v1", "status": status}))
}

#[tokio::test]
async fn token_reviews_check_audiences_and_are_cached() {
    let server = TestWebhook::start(by_token).await;
    let (webhook, api) = (server.tokens(120), ["api".to_owned()]);
    let user = |answer: Result<TokenReviewResult, String>| match answer.unwrap() {
        TokenReviewResult::User(user, audiences) => {
            format!("{} {:?} {:?} {audiences:?}", user.name, user.groups, user.extra)
        }
        TokenReviewResult::Unauthenticated(why) => format!("nobody {why}"),
    };
    let good = webhook.ask("good", &api, &api).await;
    assert_eq!(user(good), r#"ann ["g"] {"k": ["v"]} ["api"]"#);
    assert_eq!(user(webhook.ask("theirs", &api, &api).await), "nobody ");
    let theirs = webhook.ask("theirs", &["theirs".to_owned()], &api).await;
    assert_eq!(user(theirs), r#"ann [] {} ["theirs"]"#);
    assert_eq!(user(webhook.ask("bad", &api, &api).await), "nobody ");
    // Rejections with an error may be transient. All other results are cached.
    for _ in 0..2 {
        assert_eq!(user(webhook.ask("late", &api, &api).await), "nobody token expired");
        webhook.ask("good", &api, &api).await.unwrap();
        webhook.ask("bad", &api, &api).await.unwrap();
    }
    assert_eq!(server.asked(), 6);
    server.clock.advance(Duration::from_secs(120));
    webhook.ask("good", &api, &api).await.unwrap();
    assert_eq!(server.asked(), 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhooks_authenticate_and_authorize_requests() {
    let (tokens, access) = (TestWebhook::start(by_token).await, TestWebhook::start(by_name).await);
    let world = world().await;
    assert!(world.api.authn.webhook.set(tokens.tokens(120)).is_ok());
    let authorizer: Arc<dyn WebhookAuthorizer> = Arc::new(access.access(false, ""));
    let rbac = ("rbac".to_owned(), Authorizer::Rbac);
    world.api.authz.follow(Chain::of([("w".to_owned(), Authorizer::Webhook(authorizer)), rbac], &world.api.metrics));

    let as_token = |token| [("authorization", format!("Bearer {token}"))];
    let send = |line, body, token| {
        let (world, headers) = (&world, as_token(token));
        async move { world.send_without_certificate(line, body, &[(headers[0].0, &headers[0].1)]).await }
    };
    assert_eq!(send("GET /api/v1/namespaces/default/configmaps", Tree::Null, "good").await.0, 200);
    assert_eq!(send("GET /api/v1/namespaces/default/configmaps", Tree::Null, "bad").await.0, 401);
    // The webhook allows everything. The escalation check calls it from synchronous code.
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "r"},
        "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}],
    });
    let (code, response) = send("POST /apis/rbac.authorization.k8s.io/v1/clusterroles", role, "good").await;
    assert_eq!(code, 201, "{response}");
    let review = |user: &str| {
        let at = json!({"verb": "get", "resource": "pods"});
        json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview", "spec": {"user": user, "resourceAttributes": at}})
    };
    const REVIEWS: &str = "POST /apis/authorization.k8s.io/v1/subjectaccessreviews";
    let (_, response) = world.send(REVIEWS, review("bob")).await;
    assert_eq!(response["status"], json!({"allowed": false, "denied": true, "reason": "not him"}));
    let (_, response) = world.send(REVIEWS, review("both")).await;
    assert_eq!(
        response["status"]["evaluationError"],
        json!("webhook subject access review returned both allow and deny response")
    );
    let page = world.api.metrics.render();
    let line = "apiserver_authorization_decisions_total{type=\"Webhook\",name=\"w\",decision=\"denied\"} 2\n";
    assert!(page.contains(line), "{page}");
}

#[tokio::test]
async fn a_long_request_outlasts_an_outage_of_the_webhook_but_not_its_denial() {
    // The webhook accepts the token, fails with a status that is not retried, and then refuses the token.
    let server = TestWebhook::start(|review, turn| match turn {
        0 => by_token(review, turn),
        1 => (404, json!({})),
        _ => (200, json!({"status": {"authenticated": false}})),
    });
    let (server, world) = (server.await, world().await);
    assert!(world.api.authn.webhook.set(server.tokens(0)).is_ok());

    let peer = crate::context::Peer { certificates: Vec::new(), ..(*world.admin()).clone() };
    let headers = HeaderMap::from_iter([(header::AUTHORIZATION, "Bearer good".parse().unwrap())]);
    let credential = crate::extension::Credential::of(&world.api, &peer, &headers, "ann").unwrap();
    tokio::time::timeout(Duration::from_secs(120), credential.ended()).await.unwrap();
    assert_eq!(server.asked(), 3);
}

#[tokio::test]
async fn an_unreachable_webhook_reports_a_dial_error() {
    let mut server = TestWebhook::start(by_name).await;
    server.kubeconfig.server = "https://localhost:1/review".into();
    let response = said(&server.access(true, ""), "ann").await;
    assert!(response.contains("dial tcp localhost:1: "), "{response}");
    assert_eq!(server.clock.elapsed(), Duration::ZERO);
}
