//! Tests of authorization decisions and their messages.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::*;
use skiff_object::tree::{TreePath, json};
use skiff_object::{Key, Object, Revision, Tree};

/// Roles and bindings of a test, in the syntax of the bootstrap policy.
#[derive(Default)]
struct TestObjects {
    objects: Mutex<Vec<ObjectRef>>,
    version: AtomicU64,
}

impl TestObjects {
    fn with(policy: &str) -> Arc<Self> {
        let test_objects = Self::default();
        test_objects.add(policy);
        Arc::new(test_objects)
    }

    fn add(&self, policy: &str) {
        let version = self.version.fetch_add(1, Ordering::SeqCst) + 1;
        for (key, tree) in bootstrap::parse(policy) {
            let bytes = serde_json::to_vec(&tree).unwrap().into();
            self.objects.lock().push(Object::new(key, Revision(version), bytes));
        }
    }
}

impl Policies for TestObjects {
    fn is_related(&self, _: &str, _: &str, _: &str, _: &str) -> bool {
        false
    }

    fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    fn list(&self, resource: &str) -> Vec<ObjectRef> {
        let of = |object: &&ObjectRef| object.key().resource() == resource;
        self.objects.lock().iter().filter(of).cloned().collect()
    }
}

fn ask<'a>(user: &'a User, verb: &'a str, path: &'a str) -> AuthorizationAttributes<'a> {
    if path.starts_with('/') {
        return AuthorizationAttributes::path(user, verb, path);
    }
    // namespace:group:resource[/sub][:name]
    let parts: Vec<&'a str> = path.split(':').collect();
    let (resource, subresource) = parts[2].split_once('/').unwrap_or((parts[2], ""));
    let name = parts.get(3).copied().unwrap_or_default();
    let at =
        ResourceRef { namespace: parts[0], group: parts[1], resource, subresource, name, ..ResourceRef::default() };
    AuthorizationAttributes::resource(user, verb, at)
}

fn decision(policy: &str, user: &User, verb: &str, path: &str) -> String {
    let authz = Authz::new(TestObjects::with(policy), &Metrics::new(0));
    match authz.decide(&ask(user, verb, path)) {
        Decision::Allowed(reason) => reason.to_string(),
        Decision::Refused(refusal) => refusal.status(&ask(user, verb, path)).message,
    }
}

#[test]
fn a_role_binding_applies_only_in_its_namespace() {
    let policy = "
        role ns/reader
          get,list  core  pods,pods/log
        bind ns/readers role reader user bob serviceaccount ns/bot
    ";
    let bob = User::named("bob", &["system:authenticated"]);
    assert_eq!(
        decision(policy, &bob, "list", "ns::pods"),
        r#"RBAC: allowed by RoleBinding "readers/ns" of Role "reader" to User "bob""#
    );
    let bot = User::service_account("ns", "bot");
    assert_eq!(
        decision(policy, &bot, "get", "ns::pods/log:a"),
        r#"RBAC: allowed by RoleBinding "readers/ns" of Role "reader" to ServiceAccount "bot/ns""#
    );
    assert_eq!(
        decision(policy, &bob, "list", "other::pods"),
        r#"pods is forbidden: User "bob" cannot list resource "pods" in API group "" in the namespace "other""#
    );
    assert_eq!(
        decision(policy, &bob, "get", "ns:apps:deployments/scale:web"),
        r#"deployments.apps "web" is forbidden: User "bob" cannot get resource "deployments/scale" in API group "apps" in the namespace "ns""#
    );
}

#[test]
fn wildcards_names_and_paths_match_as_written() {
    let policy = "
        role wide
          *  apps  *
          update  core  */status
          get  core  configmaps  ok
          get  -  /logs/*
        bind wide group ops
    ";
    let user = User::named("eve", &["ops"]);
    for (verb, path, allowed) in [
        ("delete", "ns:apps:deployments/scale:x", true),
        ("update", "ns::pods/status:x", true),
        ("update", "ns::pods:x", false),
        ("get", "ns::configmaps:ok", true),
        ("get", "ns::configmaps:other", false),
        ("list", "ns::configmaps", false),
        ("get", "/logs/a/b", true),
        ("get", "/logs", false),
    ] {
        assert_eq!(decision(policy, &user, verb, path).starts_with("RBAC"), allowed, "{verb} {path}");
    }
}

#[test]
fn a_review_may_name_the_subresource_in_the_resource() {
    let policy = "
        role operator
          update  core  pods/status,services,*/scale
        bind operator group ops
    ";
    let authz = Authz::new(TestObjects::with(policy), &Metrics::new(0));
    let user = User::named("eve", &["ops"]);

    // Upstream matches `*/scale` only against the field `subresource`.
    for (resource, allowed) in
        [("pods/status", true), ("pods", false), ("pods/exec", false), ("services/proxy", false), ("pods/scale", false)]
    {
        let at = ResourceRef { resource, ..ResourceRef::default() };
        let decision = authz.decide(&AuthorizationAttributes::resource(&user, "update", at));
        assert_eq!(matches!(decision, Decision::Allowed(_)), allowed, "{resource}");
    }
}

#[test]
fn only_system_masters_bypass_rbac() {
    let master = User::named("admin", &[MASTERS]);
    assert_eq!(decision("", &master, "delete", "::nodes:n"), "");
    let anonymous = User::named("system:anonymous", &["system:unauthenticated"]);
    assert_eq!(
        decision("", &anonymous, "get", "/<x>"),
        r#"forbidden: User "system:anonymous" cannot get path "/&lt;x&gt;""#
    );
}

#[test]
fn a_denial_reports_bindings_to_missing_roles() {
    let user = User::named("bob", &[]);
    assert_eq!(
        decision("bind lost user bob", &user, "list", "::nodes"),
        r#"nodes is forbidden: User "bob" cannot list resource "nodes" in API group "" at the cluster scope: RBAC: clusterrole.rbac.authorization.k8s.io "lost" not found"#
    );
}

#[test]
fn a_new_binding_takes_effect_immediately() {
    let test_objects = TestObjects::with("role view\n  list  core  pods");
    let authz = Authz::new(test_objects.clone(), &Metrics::new(0));
    let user = User::named("bob", &[]);
    assert!(!authz.decide(&ask(&user, "list", "ns::pods")).is_allowed());
    test_objects.add("bind view user bob");
    assert!(authz.decide(&ask(&user, "list", "ns::pods")).is_allowed());
}

fn write(policy: &str, resource: &str, new: Tree) -> Result<(), String> {
    let authz = Authz::new(TestObjects::with(policy), &Metrics::new(0));
    let target = Target {
        group: "rbac.authorization.k8s.io".into(),
        version: "v1".into(),
        resource: resource.into(),
        namespace: "ns".into(),
        ..Target::default()
    };
    check_write(&authz, &User::named("bob", &["system:authenticated"]), &target, &new, None).map_err(|s| s.message)
}

#[test]
fn roles_cannot_escalate_privileges() {
    let role = json!({"metadata": {"name": "x"}, "rules": [
        {"apiGroups": ["", "apps"], "resources": ["pods"], "verbs": ["get", "list"]},
    ]});
    assert_eq!(
        write("", "roles", role.clone()).unwrap_err(),
        "roles.rbac.authorization.k8s.io \"x\" is forbidden: user \"bob\" (groups=[\"system:authenticated\"]) is \
         attempting to grant RBAC permissions not currently held:\n\
         {APIGroups:[\"\"], Resources:[\"pods\"], Verbs:[\"get\" \"list\"]}\n\
         {APIGroups:[\"apps\"], Resources:[\"pods\"], Verbs:[\"get\" \"list\"]}"
    );
    assert_eq!(write("role all\n  *  *  *\nbind all user bob", "roles", role.clone()), Ok(()));
    assert_eq!(write("role e\n  escalate  *  roles\nbind e user bob", "roles", role), Ok(()));
}

#[test]
fn bindings_cannot_escalate_privileges() {
    let binding = |kind: &str, name: &str| json!({"metadata": {"name": "b"}, "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": kind, "name": name}});
    let view = "role view\n  list  core  pods\n";
    assert!(write(view, "rolebindings", binding("ClusterRole", "view")).unwrap_err().contains("not currently held"));
    assert_eq!(write(&format!("{view}bind view user bob"), "rolebindings", binding("ClusterRole", "view")), Ok(()));
    assert_eq!(
        write(view, "rolebindings", binding("Role", "nope")).unwrap_err(),
        "rolebindings.rbac.authorization.k8s.io \"nope\" not found"
    );
}

/// Whoever writes these can publish the pods of another namespace, or intercept the traffic to any address.
#[test]
fn the_roles_of_tenants_write_neither_endpoints_nor_the_status_of_services() {
    let policy = bootstrap::objects();
    for name in ["system:aggregate-to-admin", "system:aggregate-to-edit", "system:aggregate-to-view"] {
        let (_, role) = policy.iter().find(|(key, _)| *key == Key::of(CLUSTER_ROLES, "", name)).unwrap();
        for rule in role.items("rules") {
            let has = |list: &str, word: &str| rule.items(list).iter().any(|it| it.as_str() == Some(word));
            let writes = ["*", "create", "update", "patch"].into_iter().any(|verb| has("verbs", verb));
            let resources = ["*", "endpoints", "endpointslices", "services/status"];
            assert!(!(writes && resources.into_iter().any(|it| has("resources", it))), "{name}: {rule}");
        }
    }
}

#[test]
fn the_bootstrap_policy_matches_upstream() {
    let objects: Vec<(Key, Tree)> = bootstrap::objects();
    let count = |resource: &str| objects.iter().filter(|(key, _)| key.resource() == resource).count();
    assert_eq!(
        [count(CLUSTER_ROLES), count(ROLES), count(CLUSTER_ROLE_BINDINGS), count(ROLE_BINDINGS)],
        [76, 7, 56, 7]
    );
    let find =
        |resource: &str, name: &str| objects.iter().find(|(key, _)| *key == Key::of(resource, "", name)).unwrap();
    assert_eq!(
        find(CLUSTER_ROLES, "edit").1,
        json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
            "metadata": {
                "name": "edit",
                "annotations": {"rbac.authorization.kubernetes.io/autoupdate": "true"},
                "labels": {
                    "kubernetes.io/bootstrapping": "rbac-defaults",
                    "rbac.authorization.k8s.io/aggregate-to-admin": "true",
                },
            },
            "aggregationRule": {"clusterRoleSelectors": [
                {"matchLabels": {"rbac.authorization.k8s.io/aggregate-to-edit": "true"}},
            ]},
            "rules": null,
        })
    );
}
