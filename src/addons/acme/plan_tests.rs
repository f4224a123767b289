//! From objects and stored state to orders and problems.

use crate::hosts::Issuer;
use crate::plan::{CERT_MANAGER_CERTIFICATE, Order, Plan, plan};
use crate::secret::{Certificate, Issued, Stored, entry};
use crate::state::{Advice, HOUR, RetryAfter, State};
use crate::{AcmeSettings, DnsProvider, LOCAL_CA, NAMESPACE, STATE, Settings, local_ca};
use skiff_client::Snapshot;
use skiff_ingress::{host_claims, unanswered_requests};
use skiff_object::kind::{CONFIG_MAP, INGRESS, INGRESS_CLASS, SECRET};
use skiff_object::tree::json;
use skiff_object::view::gateway::{GATEWAY, GATEWAY_CLASS, HTTP_ROUTE};
use skiff_object::{Key, Object, ObjectRef, Revision, Timestamp, Tree, TreePath};

const START: i64 = 1_800_000_000;
const DAY: i64 = 24 * HOUR;

struct Cluster {
    settings: Settings,
    objects: Vec<ObjectRef>,
    state: State,
    running: Vec<Order>,
    /// Stands in for the ACME server too.
    ca: ObjectRef,
    now: i64,
}

fn object(key: Key, tree: &Tree) -> ObjectRef {
    Object::new(key, Revision(1), tree.to_string().into())
}

fn asking() -> Tree {
    json!({"kubernetes.io/tls-acme": "true"})
}

impl Cluster {
    fn new() -> Self {
        let acme = AcmeSettings {
            email: "admin@example.com".into(),
            directory: "https://ca.example/directory".into(),
            ca_pem: None,
            binding: None,
            domains: vec!["example.com".into()],
            weekly_limit: 40,
            dns: None,
        };
        let ca = local_ca::create(&["example.com".into(), "home.arpa".into()], START).unwrap();
        let ca = object(SECRET.key(NAMESPACE, LOCAL_CA), &ca);
        let settings = Settings { acme: Some(acme), local_domains: vec!["home.arpa".into()] };

        let mut cluster =
            Self { settings, objects: vec![ca.clone()], state: State::default(), running: Vec::new(), ca, now: START };
        cluster.put(INGRESS_CLASS.key("", "skiff"), json!({"spec": {"controller": "skiff.io/ingress"}}));
        cluster.put(GATEWAY_CLASS.key("", "skiff"), json!({"spec": {"controllerName": "skiff.io/ingress"}}));
        cluster
    }

    /// An object that is replaced keeps its age, and gets the next generation.
    fn put(&mut self, key: Key, mut tree: Tree) {
        let position = self.objects.iter().position(|it| *it.key() == key).unwrap_or(self.objects.len());
        tree.set("metadata.creationTimestamp", Timestamp::from_secs(START + position as i64).to_string());
        tree["metadata"]["generation"] = json!(self.objects.get(position).map_or(1, |old| old.meta().generation + 1));
        match self.objects.get_mut(position) {
            Some(old) => *old = object(key, &tree),
            None => self.objects.push(object(key, &tree)),
        }
    }

    /// Its Secret has the same name.
    fn ingress(&mut self, name: &str, hosts: &[&str], annotations: Tree) {
        let (namespace, name) = name.split_once('/').unwrap();
        let spec = json!({"ingressClassName": "skiff", "tls": [{"hosts": hosts, "secretName": name}]});
        self.put(INGRESS.key(namespace, name), json!({"metadata": {"annotations": annotations}, "spec": spec}));
    }

    /// With one listener, whose Secret has the same name.
    fn gateway(&mut self, name: &str, host: &str, annotations: Tree) {
        let (namespace, name) = name.split_once('/').unwrap();
        let tls = json!({"certificateRefs": [{"name": name}]});
        let listener = json!({"name": "l", "hostname": host, "port": 443, "protocol": "HTTPS", "tls": tls});
        let spec = json!({"gatewayClassName": "skiff", "listeners": [listener]});
        self.put(GATEWAY.key(namespace, name), json!({"metadata": {"annotations": annotations}, "spec": spec}));
    }

    fn route(&mut self, namespace: &str, host: &str, parent_namespace: &str) {
        let spec = json!({"hostnames": [host], "parentRefs": [{"namespace": parent_namespace, "name": "g"}]});
        self.put(HTTP_ROUTE.key(namespace, "route"), json!({"spec": spec}));
    }

    fn find(&self, key: &Key) -> Option<&ObjectRef> {
        self.objects.iter().find(|it| it.key() == key)
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot::of(self.objects.clone(), Timestamp::from_secs(self.now))
    }

    /// As a new leader: from what the last one has stored.
    fn plan(&mut self) -> Plan {
        let stored = object(CONFIG_MAP.key(NAMESPACE, STATE), &self.state.config_map().unwrap());
        self.state = State::read(&stored).unwrap();
        let snap = self.snapshot();
        plan(&snap, &host_claims(&snap).unwrap(), &self.settings, &self.running, &mut self.state)
    }

    fn issue(&mut self, order: &Order) -> Certificate {
        let identity = local_ca::issue(&self.ca, &order.names, self.now).unwrap();
        let certificate = Certificate::parse(&identity.certificate).unwrap();
        self.state.begin(order, self.now);
        if order.issuer == Issuer::Acme {
            self.state.charge(order, self.now);
            self.state.refund(order, Some(&certificate));
        }
        self.state.stored(order, &certificate, self.now);

        let issued = Issued { identity, certificate, issuer: order.issuer, issuer_id: order.issuer_id.clone() };
        let secret = issued.secret(&order.key, self.find(&order.key));
        self.put(order.key.clone(), secret);
        issued.certificate
    }

    /// Issues all that is due, and returns `SECRET NAMES` for each.
    fn settle(&mut self) -> Vec<String> {
        let mut done = Vec::new();
        while let Some(order) = self.plan().orders.pop() {
            assert!(done.len() < 100, "orders never end");
            self.issue(&order);
            done.push(format!("{} {}", order.secret(), order.names.join(",")));
        }
        done.sort();
        done
    }

    fn fail(&mut self, after: RetryAfter) {
        let order = self.plan().orders.pop().unwrap();
        self.state.begin(&order, self.now);
        self.state.charge(&order, self.now);
        self.state.refund(&order, None);
        self.state.failed(&order, "no route", after, self.now);
    }

    /// Starts orders that never end, and returns their Secrets.
    fn start_all(&mut self) -> Vec<String> {
        let mut started = Vec::new();
        while let Some(order) = self.plan().orders.pop() {
            self.state.begin(&order, self.now);
            self.state.charge(&order, self.now);
            started.push(order.secret());
            self.running.push(order);
        }
        started
    }

    fn has_problem(&self, text: &str) -> bool {
        self.state.problems.iter().any(|problem| problem.message.contains(text))
    }
}

#[test]
fn a_certificate_is_issued_once_and_renewed_after_two_thirds() {
    let mut cluster = Cluster::new();
    cluster.ingress("a/web", &["web.example.com"], asking());
    cluster.ingress("a/plain", &["plain.example.com"], json!({}));
    assert_eq!(cluster.settle(), ["a/web web.example.com"]);

    cluster.now += 59 * DAY;
    assert!(cluster.settle().is_empty());
    cluster.now += DAY;
    let order = cluster.plan().orders.pop().unwrap();
    assert!(order.is_renewal && order.replaces.is_some());
}

#[test]
fn another_name_or_directory_replaces_the_certificate() {
    let mut cluster = Cluster::new();
    cluster.ingress("a/web", &["web.example.com"], asking());
    cluster.settle();

    cluster.ingress("a/web", &["web.example.com", "www.example.com"], asking());
    assert_eq!(cluster.settle(), ["a/web web.example.com,www.example.com"]);
    cluster.settings.acme.as_mut().unwrap().directory = "https://other.example/directory".into();
    assert_eq!(cluster.settle().len(), 1);
}

#[test]
fn gateways_and_ingresses_without_a_secret_name_get_certificates() {
    let mut cluster = Cluster::new();
    let resolver = json!({"traefik.ingress.kubernetes.io/router.tls.certresolver": "le"});
    let spec = json!({"ingressClassName": "skiff", "rules": [{"host": "web.example.com"}]});
    cluster.put(INGRESS.key("a", "web"), json!({"metadata": {"annotations": resolver}, "spec": spec}));

    cluster.gateway("b/shop", "shop.example.com", asking());
    assert_eq!(cluster.settle(), ["a/web-skiff-tls web.example.com", "b/shop shop.example.com"]);
}

#[test]
fn secrets_of_users_and_of_cert_manager_are_left_alone() {
    let mut cluster = Cluster::new();
    let both = json!({"kubernetes.io/tls-acme": "true", "cert-manager.io/cluster-issuer": "le"});
    cluster.ingress("a/managed", &["managed.example.com"], both);
    cluster.ingress("a/pending", &["pending.example.com"], asking());
    cluster.put(CERT_MANAGER_CERTIFICATE.key("a", "any"), json!({"spec": {"secretName": "pending"}}));
    cluster.ingress("a/own", &["own.example.com"], asking());
    cluster.put(SECRET.key("a", "own"), json!({"type": "kubernetes.io/tls"}));
    cluster.ingress("a/web", &["web.example.com"], asking());
    assert_eq!(cluster.settle(), ["a/web web.example.com"]);
    assert!(cluster.has_problem("Secret a/own: skiff did not make"));

    // The user applies another certificate, which keeps skiff's metadata.
    let key = SECRET.key("a", "web");
    let mut secret = cluster.find(&key).unwrap().tree();
    secret.set("data", cluster.ca.tree().unset("data").unwrap());
    cluster.put(key, secret);
    cluster.now += 100 * DAY;
    assert!(cluster.settle().is_empty());
}

#[test]
fn a_secret_that_cert_manager_has_left_behind_is_reported() {
    let mut cluster = Cluster::new();
    let certificate = CERT_MANAGER_CERTIFICATE.key("a", "web");
    cluster.ingress("a/web", &["web.example.com"], asking());
    cluster.put(SECRET.key("a", "web"), json!({"metadata": {"annotations": {"cert-manager.io/issuer-name": "le"}}}));
    cluster.put(certificate.clone(), json!({"spec": {"secretName": "web"}}));
    assert!(cluster.plan().problems.is_empty());

    cluster.objects.retain(|it| *it.key() != certificate);
    assert!(cluster.settle().is_empty());
    assert!(cluster.has_problem("Secret a/web: skiff did not make"));
}

#[test]
fn a_host_stays_with_its_namespace() {
    let mut cluster = Cluster::new();
    cluster.ingress("old/i", &["old.example.com"], json!({}));
    cluster.ingress("a/web", &["web.example.com"], asking());
    cluster.ingress("b/web", &["web.example.com", "old.example.com", "b.example.com"], asking());
    assert_eq!(cluster.settle(), ["a/web web.example.com", "b/web b.example.com"]);
    assert!(cluster.has_problem("web.example.com conflicts with a host of Ingress a/web"));

    // Its holder renews it, whoever else names it.
    cluster.ingress("a/web", &["web.example.com"], asking());
    cluster.ingress("old/i", &["web.example.com"], asking());
    cluster.now += 60 * DAY;
    assert!(cluster.settle().contains(&"a/web web.example.com".to_owned()));
    assert!(cluster.find(&SECRET.key("old", "i")).is_none());
}

#[test]
fn an_old_ingress_that_is_given_the_host_of_another_gets_no_certificate() {
    let mut cluster = Cluster::new();
    cluster.ingress("old/i", &["old.example.com"], json!({}));
    cluster.ingress("a/web", &["web.example.com"], json!({}));
    cluster.ingress("old/i", &["web.example.com"], asking());
    assert!(cluster.settle().is_empty());

    cluster.ingress("kube-system/shared", &["web.example.com"], asking());
    assert_eq!(cluster.settle(), ["kube-system/shared web.example.com"]);
}

#[test]
fn ingresses_gateways_and_routes_keep_their_hosts_from_both_kinds() {
    let mut cluster = Cluster::new();
    cluster.ingress("owner/i", &["i.example.com"], json!({}));
    cluster.gateway("owner/g", "g.example.com", json!({}));
    cluster.route("owner", "r.example.com", "elsewhere");
    for name in ["i", "g", "r"] {
        let host = format!("{name}.example.com");
        cluster.ingress(&format!("a/{name}"), &[host.as_str()], asking());
        cluster.gateway(&format!("b/{name}"), &host, asking());
    }
    assert!(cluster.settle().is_empty());
    assert_eq!(cluster.state.problems.len(), 6);
    assert!(cluster.has_problem("Secret b/r: r.example.com conflicts with a host of HTTPRoute owner/route"));
}

#[test]
fn a_gateway_gets_a_wildcard_over_the_routes_that_are_attached_to_it() {
    let mut cluster = Cluster::new();
    cluster.settings.acme.as_mut().unwrap().dns = Some(DnsProvider::Hook("/hook".into()));
    cluster.route("a", "a.example.com", "infra");
    cluster.gateway("infra/g", "*.example.com", asking());
    assert_eq!(cluster.plan().orders.len(), 1);

    cluster.route("b", "b.example.com", "elsewhere");
    assert!(cluster.plan().orders.is_empty());
}

#[test]
fn a_wildcard_needs_dns_and_covers_no_other_tenant() {
    let mut cluster = Cluster::new();
    cluster.ingress("a/all", &["*.example.com", "a.example.com"], asking());
    assert_eq!(cluster.plan().orders[0].names, ["a.example.com"]);
    assert!(cluster.has_problem("needs DNS-01"));

    cluster.settings.acme.as_mut().unwrap().dns = Some(DnsProvider::Hook("/hook".into()));
    assert_eq!(cluster.plan().orders[0].names, ["*.example.com"]);
    cluster.ingress("b/web", &["b.example.com"], json!({}));
    assert_eq!(cluster.plan().orders[0].names, ["a.example.com"]);
}

#[test]
fn domains_choose_the_issuer() {
    let mut cluster = Cluster::new();
    cluster.ingress("a/nas", &["*.home.arpa"], asking());
    cluster.ingress("a/other", &["notexample.com"], asking());
    let plan = cluster.plan();
    assert_eq!(plan.orders.iter().map(|order| order.issuer).collect::<Vec<_>>(), [Issuer::LocalCa]);
    assert!(cluster.has_problem("notexample.com is in no domain"));
    assert!(local_ca::issue(&cluster.ca, &["example.org".into()], START).is_err());
}

#[test]
fn a_failure_backs_off_and_is_reported() {
    let mut cluster = Cluster::new();
    cluster.ingress("a/web", &["web.example.com"], asking());
    cluster.fail(RetryAfter::default());
    assert_eq!(cluster.plan().wake_at, START + 60);
    assert!(cluster.has_problem("no route; next attempt at"));

    cluster.now += 60;
    cluster.fail(RetryAfter { limited: START + DAY, unavailable: 0 });
    cluster.ingress("b/web", &["b.example.com"], asking());
    cluster.now = START + DAY - 1;
    assert_eq!(cluster.settle(), ["b/web b.example.com"]);
    cluster.now += 1;
    assert_eq!(cluster.settle(), ["a/web web.example.com"]);
    assert!(cluster.state.problems.is_empty());
}

#[test]
fn a_namespace_uses_up_only_its_own_budget() {
    let mut cluster = Cluster::new();
    for n in 0..10 {
        cluster.ingress("a/web", &[format!("{n}.example.com").as_str()], asking());
        cluster.fail(RetryAfter::default());
    }
    cluster.ingress("a/web", &["web.example.com"], asking());
    for n in 0..21 {
        cluster.ingress(&format!("b/web{n}"), &[format!("b{n}.example.com").as_str()], asking());
    }
    assert_eq!(cluster.settle().len(), 20);
    assert_eq!(cluster.state.problems.len(), 2);

    cluster.now += HOUR;
    assert_eq!(cluster.settle(), ["a/web web.example.com"]);
    // The one that has waited, and renewals, which are not counted.
    cluster.now += 60 * DAY;
    assert_eq!(cluster.settle().len(), 22);
}

#[test]
fn the_advice_of_the_server_moves_the_renewal() {
    let mut cluster = Cluster::new();
    cluster.ingress("a/web", &["web.example.com"], asking());
    cluster.settle();

    let (secret, certificate) = cluster.plan().questions.pop().unwrap();
    let advice = Advice { start: START - DAY, end: START, retry_after: None };
    cluster.state.advised(&secret, &certificate, Some(advice), START);
    let plan = cluster.plan();
    assert!(plan.questions.is_empty() && plan.orders.is_empty());
    cluster.now += HOUR;
    assert_eq!(cluster.settle().len(), 1);

    // A late answer is not about the new certificate.
    cluster.state.advised(&secret, &certificate, None, cluster.now);
    assert_eq!(cluster.plan().questions.len(), 1);
}

#[test]
fn the_server_is_not_asked_about_an_expired_certificate() {
    let mut cluster = Cluster::new();
    cluster.ingress("a/web", &["web.example.com"], asking());
    cluster.settle();

    cluster.now += 91 * DAY;
    let plan = cluster.plan();
    assert!(plan.questions.is_empty() && plan.orders[0].is_renewal);
}

#[test]
fn many_namespaces_share_the_budget_of_the_account_and_stop_no_renewal() {
    let mut cluster = Cluster::new();
    cluster.settings.acme.as_mut().unwrap().weekly_limit = 4;
    for n in 0..5 {
        cluster.ingress(&format!("n{n}/web"), &[format!("{n}.example.com").as_str()], asking());
    }
    assert_eq!(cluster.settle().len(), 4);
    assert!(cluster.has_problem("the account may have 4 new certificates in a week"));

    cluster.now += 59 * DAY + 23 * HOUR - 60;
    for n in 0..50 {
        cluster.ingress(&format!("bad{}/web", n / 10), &[format!("bad{n}.example.com").as_str()], asking());
        cluster.fail(RetryAfter::default());
    }
    cluster.now += 45 * 60;
    assert_eq!(cluster.settle(), (0..4).map(|n| format!("n{n}/web {n}.example.com")).collect::<Vec<_>>());
}

#[test]
fn another_directory_has_its_own_budget() {
    let mut cluster = Cluster::new();
    cluster.settings.acme.as_mut().unwrap().weekly_limit = 2;
    cluster.ingress("a/web", &["web.example.com"], asking());
    cluster.settle();

    cluster.settings.acme.as_mut().unwrap().directory = "https://other.example/directory".into();
    assert_eq!(cluster.settle(), ["a/web web.example.com"]);
}

#[test]
fn slow_orders_leave_room_for_a_renewal_and_the_local_ca() {
    let mut cluster = Cluster::new();
    cluster.ingress("z/web", &["z.example.com"], asking());
    cluster.settle();
    for name in ["a/1", "a/2", "b/1", "c/1", "d/1"] {
        cluster.ingress(name, &[format!("{}.example.com", name.replace('/', "-")).as_str()], asking());
    }
    assert_eq!(cluster.start_all(), ["a/1", "b/1", "c/1"]);

    cluster.ingress("a/nas", &["nas.home.arpa"], asking());
    cluster.now += 60 * DAY;
    assert_eq!(cluster.settle(), ["a/nas nas.home.arpa", "z/web z.example.com"]);
}

#[test]
fn a_user_can_end_a_back_off_but_not_a_retry_after() {
    let mut cluster = Cluster::new();
    cluster.ingress("a/web", &["web.example.com"], asking());
    cluster.fail(RetryAfter::default());
    assert!(cluster.plan().orders.is_empty());

    cluster.ingress("a/web", &["web.example.com"], asking());
    cluster.fail(RetryAfter { limited: START + 600, unavailable: 0 });
    cluster.ingress("a/web", &["web.example.com"], asking());
    let plan = cluster.plan();
    assert!(plan.orders.is_empty());
    assert_eq!(plan.wake_at, START + 600);
}

#[test]
fn a_problem_is_urgent_in_the_last_tenth_of_the_lifetime() {
    let mut cluster = Cluster::new();
    cluster.ingress("a/web", &["web.example.com"], asking());
    cluster.settle();

    for (days, is_urgent, text) in [(80, false, "expires at"), (81, true, "expires at"), (91, true, "expired at")] {
        cluster.now = START + days * DAY;
        cluster.fail(RetryAfter::default());
        cluster.plan();
        assert!(cluster.has_problem(text), "{days}");
        assert_eq!(cluster.state.problems[0].is_urgent, is_urgent, "{days}");
    }
}

#[test]
fn what_was_done_while_the_clock_was_ahead_does_not_last() {
    let mut cluster = Cluster::new();
    cluster.now += 1000 * DAY;
    cluster.ingress("a/nas", &["nas.home.arpa"], asking());
    cluster.settle();
    for n in 0..10 {
        cluster.ingress("a/web", &[format!("{n}.example.com").as_str()], asking());
        cluster.fail(RetryAfter { limited: 0, unavailable: if n == 9 { cluster.now + 60 } else { 0 } });
    }

    cluster.now = START;
    assert_eq!(cluster.settle(), ["a/nas nas.home.arpa", "a/web 9.example.com"]);
}

#[test]
fn a_renewal_keeps_what_others_have_added_and_outlasts_a_new_ingress() {
    let mut cluster = Cluster::new();
    cluster.ingress("a/web", &["web.example.com"], asking());
    cluster.settle();
    let key = SECRET.key("a", "web");
    let mut secret = cluster.find(&key).unwrap().tree();
    secret["data"]["ca.crt"] = "Y2E=".into();
    cluster.put(key.clone(), secret);

    cluster.objects.retain(|it| *it.key() != INGRESS.key("a", "web"));
    cluster.plan();
    cluster.ingress("a/web", &["web.example.com"], asking());
    cluster.now += 60 * DAY;
    let order = cluster.plan().orders.pop().unwrap();
    assert!(order.is_renewal);

    cluster.issue(&order);
    assert_eq!(entry(cluster.find(&key).unwrap(), "ca.crt").unwrap(), "ca");
    assert!(matches!(Stored::of(cluster.find(&key)), Stored::Own { .. }));
}

#[test]
fn a_damaged_local_ca_fails_its_orders() {
    let mut cluster = Cluster::new();
    let key = SECRET.key(NAMESPACE, LOCAL_CA);
    cluster.put(key.clone(), json!({"metadata": {"annotations": {"skiff.io/domains": "home.arpa"}}}));
    cluster.ingress("a/nas", &["nas.home.arpa"], asking());
    let order = cluster.plan().orders.pop().unwrap();
    let result = local_ca::issue(cluster.find(&key).unwrap(), &order.names, START);
    assert!(matches!(result, Err(local_ca::LocalCaError::Unusable)));
}

#[test]
fn without_an_issuer_only_objects_that_lack_their_secret_are_told() {
    let mut cluster = Cluster::new();
    cluster.ingress("a/plain", &["plain.example.com"], json!({}));
    cluster.ingress("a/own", &["own.example.com"], asking());
    cluster.put(SECRET.key("a", "own"), json!({"type": "kubernetes.io/tls"}));
    assert!(unanswered_requests(&cluster.snapshot()).is_empty());

    cluster.ingress("a/web", &["web.example.com"], asking());
    cluster.gateway("a/shop", "shop.example.com", asking());
    assert_eq!(unanswered_requests(&cluster.snapshot()).len(), 2);
}

#[test]
fn secrets_with_the_same_names_share_one_order_and_one_renewal() {
    let mut cluster = Cluster::new();
    for name in ["shop/a", "shop/b", "shop/c"] {
        cluster.ingress(name, &["shop.example.com"], asking());
    }
    let twins =
        |plan: Plan| plan.orders.iter().map(|it| it.twin.as_ref().map(|key| key.name().to_owned())).collect::<Vec<_>>();

    let first = cluster.plan().orders.remove(0);
    assert_eq!(first.twin, None);
    let certificate = cluster.issue(&first);
    assert_eq!(twins(cluster.plan()), [Some("a".to_owned()), Some("a".to_owned())]);

    cluster.settle();
    cluster.now = certificate.last_part(4);
    let renewal = cluster.plan().orders;
    assert!(renewal.len() == 1 && renewal[0].twin.is_none());
    cluster.issue(&renewal[0]);
    assert_eq!(twins(cluster.plan()).iter().flatten().count(), 2);
}
