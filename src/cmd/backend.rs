//! The API server of this process as a client backend: no socket and no TLS, but the same request handling. Writes are
//! forwarded to the leader.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};

use skiff_apiserver::Api;
use skiff_apiserver::aggregate::remote;
use skiff_apiserver::leader_forwarder::{LEADERLESS_MAX, NoAnswer, is_not_leader, reading_stale};
use skiff_client::remote::request::Wire;
use skiff_client::{Backend, WatchStream};
use skiff_cluster::cluster::RemoteLeader;
use skiff_object::{Answer, Call, Reply, Status, Verb};

const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// After this time, the renewal of a lease goes to the leader too.
const RENEWAL_WAIT: Duration = Duration::from_secs(1);

pub struct InProcessBackend {
    pub api: Arc<Api>,
    pub leader: Arc<RemoteLeader>,
}

impl InProcessBackend {
    async fn ask_leader(&self, call: Call) -> Result<Answer, Status> {
        let deadline = tokio::time::Instant::now() + LEADERLESS_MAX;
        loop {
            let untouched = if self.api.store.decides() {
                match self.api.handle(call.clone()).await {
                    Err(status) if is_not_leader(&status) => status,
                    answer => return answer,
                }
            } else {
                match self.leader.call(&call).await {
                    Ok(answer) => return Ok(answer),
                    Err(NoAnswer::Lost(status)) => return Err(status),
                    Err(NoAnswer::Untouched(status)) => status,
                }
            };
            if tokio::time::Instant::now() > deadline {
                return Err(untouched);
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

impl Backend for InProcessBackend {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>> {
        Box::pin(async move {
            match call.verb.is_read() || self.api.store.is_alone() {
                true => self.api.handle(call).await,
                false => self.ask_leader(call).await,
            }
        })
    }

    fn watch(&self, call: Call) -> BoxFuture<'_, Result<WatchStream, Status>> {
        Box::pin(async move {
            self.api.fresh(&call.options.resource_version).await?;
            self.api.watch(call)
        })
    }
}

/// Serves the server's own node and its cache. While the store is left behind, they use the leader, as an agent would.
/// Without a leader they get from the local state what an agent gets from its copy.
pub struct NodeBackend(pub Arc<InProcessBackend>);

impl NodeBackend {
    async fn read(&self, call: Call) -> Result<Answer, Status> {
        let store = &self.0.api.store;
        // A disk that begins to hang, or a store that catches up, must not use up the lease of fail-over.
        let is_urgent = skiff_failover::lease::is_urgent(&call);
        let is_late = async {
            tokio::select! {
                () = store.until_left_behind_is(true) => (),
                () = tokio::time::sleep(RENEWAL_WAIT), if is_urgent => (),
            }
        };
        let of_leader = async {
            is_late.await;
            Box::pin(self.0.ask_leader(call.clone())).await
        };
        tokio::select! {
            biased;
            answer = of_leader => answer,
            answer = self.0.call(call.clone()), if !store.is_left_behind() => answer,
        }
    }

    /// Each watch ends when it has to continue at another server.
    async fn follow(&self, call: Call) -> Result<WatchStream, Status> {
        let store = &self.0.api.store;
        if !store.is_left_behind() {
            return Ok(self.0.watch(call).await?.take_until(store.until_left_behind_is(true)).boxed());
        }

        let recovered = store.until_left_behind_is(false);
        let mut role = store.role();
        let term = role.borrow().term();
        let mut is_outdated = Box::pin(async move {
            tokio::select! {
                () = recovered => (),
                // The former leader may be dead, which its connection shows only much later.
                _ = role.wait_for(|role| role.term() > term) => (),
            }
        });
        let events = tokio::select! {
            events = self.0.leader.watch(&call) => events?,
            () = &mut is_outdated => return Ok(stream::empty().boxed()),
        };
        Ok(events.take_until(is_outdated).boxed())
    }
}

impl Backend for NodeBackend {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>> {
        let api = &self.0.api;
        match self.is_offline() {
            false if call.verb.is_read() && !api.store.decides() => Box::pin(self.read(call)),
            false => self.0.call(call),
            true if skiff_offline::is_kept(&call) => Box::pin(reading_stale(api.handle(call))),
            true => Box::pin(async { Err(api.no_quorum().await) }),
        }
    }

    fn watch(&self, call: Call) -> BoxFuture<'_, Result<WatchStream, Status>> {
        Box::pin(self.follow(call))
    }

    fn is_offline(&self) -> bool {
        self.0.api.store.is_leaderless()
    }
}

/// Reads or deletes objects of an aggregated API server as the caller; `None` if this server stores the resource.
/// In-process clients never write other requests there.
async fn ask_aggregated(api: &Api, call: &Call) -> Option<Result<Answer, Status>> {
    let deletes = matches!(call.verb, Verb::Delete | Verb::DeleteCollection);
    let remote = api.aggregator.serving(&call.target).filter(|_| deletes || call.verb.is_read())?;
    let ask = async {
        api.authorize(call)?;
        let Wire { method, path, body, .. } = Wire::of(call)?;
        let tree = remote::ask(api, &remote, &call.user, (method, &path, body)).await?;
        Ok(Answer { reply: Reply::Tree { tree, created: false }, warnings: Vec::new() })
    };
    Some(ask.await)
}

/// As [`InProcessBackend`], but never forwards: writes of controllers fail once this server is deposed.
pub struct LocalBackend {
    pub api: Arc<Api>,
    /// The term in which this server became the leader.
    pub term: u64,
}

impl Backend for LocalBackend {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Answer, Status>> {
        Box::pin(async move {
            match ask_aggregated(&self.api, &call).await {
                Some(answer) => answer,
                None => self.api.handle_in_term(call, self.term).await,
            }
        })
    }

    fn watch(&self, call: Call) -> BoxFuture<'_, Result<WatchStream, Status>> {
        Box::pin(async move { self.api.watch(call) })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use skiff_apiserver::loopback;
    use skiff_apiserver::outgoing::pool::test_webhook;
    use skiff_apiserver::testing::World;
    use skiff_client::{Cache, Client, EventRecorder, WatchSelector};
    use skiff_controllers::runtime::{self, Controller, Settings};
    use skiff_controllers::{gc, namespace};
    use skiff_object::kind::CONFIG_MAP;
    use skiff_object::tree::{Tree, TreePath, json};
    use skiff_object::{Kind, User};

    fn client_of_term(world: &World, term: u64) -> Client {
        let backend = LocalBackend { api: world.api.clone(), term };
        Client::new(Arc::new(backend), User::named("admin", &["system:masters"]), "test")
    }

    #[tokio::test]
    async fn controllers_of_an_earlier_term_cannot_write() {
        let world = skiff_apiserver::testing::world().await;
        let term = world.api.store.role().borrow().term();
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "namespace": "default"}});

        let refused = client_of_term(&world, term - 1).create(&CONFIG_MAP, map.clone()).await.unwrap_err();
        assert_eq!(refused.code(), 503);
        assert_eq!(world.send("GET /api/v1/namespaces/default/configmaps/a", Tree::Null).await.0, 404);

        client_of_term(&world, term).create(&CONFIG_MAP, map).await.unwrap();
    }

    /// Starts controllers with all permissions. Returns their cache.
    async fn start_controllers(world: &World, controllers: &'static [&'static Controller]) -> Arc<Cache> {
        let group = "rbac.authorization.k8s.io";
        let rules = json!([{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}]);
        let subject = json!({"kind": "Group", "name": "system:serviceaccounts", "apiGroup": group});
        let role = json!({"kind": "ClusterRole", "name": "all", "apiGroup": group});
        for (plural, kind, rest) in [
            ("clusterroles", "ClusterRole", json!({"rules": rules})),
            ("clusterrolebindings", "ClusterRoleBinding", json!({"subjects": [subject], "roleRef": role})),
        ] {
            let mut object = rest;
            object.set("apiVersion", format!("{group}/v1"));
            object.set("kind", kind);
            object.set("metadata.name", "all");
            assert_eq!(world.send(&format!("POST /apis/{group}/v1/{plural}"), object).await.0, 201);
        }
        let (scope, clock) = (&world.api.scope, world.clock.clone());
        let client = client_of_term(world, world.api.store.role().borrow().term());
        let cache = Cache::start(scope, client.clone(), clock.clone(), WatchSelector::built_in());
        let recorder = EventRecorder::start(scope, client.clone(), clock, "test", "test");
        runtime::start(scope, &cache, &client, &recorder, Settings::default(), controllers);
        cache
    }

    /// Waits for a response that `is_right` accepts.
    async fn until(world: &World, path: &str, is_right: impl Fn(u16, &Tree) -> bool) {
        let mut last = (0, Tree::Null);
        for _ in 0..1_000 {
            last = world.send(&format!("GET {path}"), Tree::Null).await;
            if is_right(last.0, &last.1) {
                return;
            }
            world.clock.advance(Duration::from_secs(1));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("{path} stays {} {}", last.0, last.1);
    }

    fn is_true(object: &Tree, condition: &str) -> bool {
        let is = |one: &&Tree| one.text("type") == condition && one.text("status") == "True";
        object.items("status.conditions").iter().any(|one| is(&one))
    }

    #[tokio::test]
    async fn an_owner_whose_version_is_no_longer_served_keeps_its_dependents() {
        static CONTROLLERS: [&Controller; 1] = [&gc::CONTROLLER];
        const MAPS: &str = "/api/v1/namespaces/default/configmaps";
        let world = skiff_apiserver::testing::world().await;
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let definition = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": "dbs.example.com"},
            "spec": {
                "group": "example.com", "scope": "Namespaced", "names": {"kind": "Db", "plural": "dbs"},
                "versions": [{"name": "v2", "served": true, "storage": true, "schema": schema}],
            },
        });
        world.ok("POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition).await;

        // The cache has not heard of the change of the definition yet.
        let cache = start_controllers(&world, &CONTROLLERS).await;
        cache.follow(WatchSelector::all(&Kind::fixed("example.com", "v1", "Db", "dbs", true)));

        // The collector is past the first ConfigMap when it has deleted the two that were created after it.
        for (name, version, kind) in [("owned", "example.com/v1", "Db"), ("a", "v1", "Secret"), ("b", "v1", "Secret")] {
            let owner = json!({"apiVersion": version, "kind": kind, "name": "owner", "uid": "1"});
            world.ok(&format!("POST {MAPS}"), json!({"metadata": {"name": name, "ownerReferences": [owner]}})).await;
            if kind == "Secret" {
                until(&world, &format!("{MAPS}/{name}"), |code, _| code == 404).await;
            }
        }
        world.ok(&format!("GET {MAPS}/owned"), Tree::Null).await;
        world.api.scope.cancel();
    }

    #[tokio::test]
    async fn namespace_deletion_includes_aggregated_apis() {
        let (is_well, is_there) = (Arc::new(AtomicBool::new(true)), Arc::new(AtomicBool::new(true)));
        let (well, there) = (is_well.clone(), is_there.clone());
        let answer = move |path: &str, body: &[u8]| {
            if !well.load(Ordering::SeqCst) {
                return (500, String::new());
            }
            let verbs = ["delete", "deletecollection", "list"];
            let things = json!({"name": "things", "namespaced": true, "kind": "Thing", "verbs": verbs});
            if path == "/apis/wardle.example.com/v1" {
                return (200, json!({"groupVersion": "wardle.example.com/v1", "resources": [things]}).to_string());
            }
            assert_eq!(path, "/apis/wardle.example.com/v1/namespaces/one/things");
            if !body.is_empty() {
                there.store(false, Ordering::SeqCst);
            }
            let items = if there.load(Ordering::SeqCst) { json!([{"metadata": {"name": "t"}}]) } else { json!([]) };
            (200, json!({"kind": "ThingList", "items": items}).to_string())
        };
        let (place, working) = loopback::serve(answer).await;
        let world = test_webhook::world().await;
        #[expect(clippy::disallowed_methods, reason = "it ends with the test")]
        world.api.scope.spawn("aggregated server", working);
        let port = place.url.rsplit(':').next().unwrap().parse().unwrap();
        test_webhook::serve_a_group(&world, port, &place.authority).await;
        static CONTROLLERS: [&Controller; 1] = [&namespace::CONTROLLER];
        start_controllers(&world, &CONTROLLERS).await;
        let service = "/apis/apiregistration.k8s.io/v1/apiservices/v1.wardle.example.com";
        until(&world, service, |_, service| is_true(service, "Available")).await;
        for name in ["one", "two"] {
            let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
            assert_eq!(world.send("POST /api/v1/namespaces", namespace).await.0, 201);
        }
        world.send("DELETE /api/v1/namespaces/one", Tree::Null).await;
        until(&world, "/api/v1/namespaces/one", |code, _| code == 404).await;
        assert!(!is_there.load(Ordering::SeqCst));

        is_well.store(false, Ordering::SeqCst);
        world.send("DELETE /api/v1/namespaces/two", Tree::Null).await;
        let failure = "NamespaceDeletionDiscoveryFailure";
        until(&world, "/api/v1/namespaces/two", |_, namespace| is_true(namespace, failure)).await;
        world.send(&format!("DELETE {service}"), Tree::Null).await;
        until(&world, "/api/v1/namespaces/two", |code, _| code == 404).await;
        world.api.scope.cancel();
    }
}
