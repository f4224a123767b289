//! Controllers of several servers, with real folders, on one API server whose clock the tests advance.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use skiff_apiserver::testing::{World, world};
use skiff_base::clock::SystemClock;
use skiff_base::rand::SystemRand;
use skiff_client::{Cache, Client, EventRecorder, WatchSelector};
use skiff_controllers::addons::shipped::{self, Packaged};
use skiff_controllers::addons::{Addons, Controller, Membership, Role};
use skiff_object::User;
use skiff_object::tree::{Tree, TreePath, json};

use crate::cmd::backend::LocalBackend;

const ADDONS: &str = "/apis/addons.skiff.io/v1/namespaces/kube-system/addons";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PRUNE: &str = "annotations: {skiff.io/prune: 'true'}";

struct Cluster {
    world: World,
    client: Client,
    cache: Arc<Cache>,
    recorder: EventRecorder,
    root: tempfile::TempDir,
    /// The first is the leader.
    members: Arc<Mutex<Vec<&'static str>>>,
    /// The names in `--disable`, for the next start.
    skipped: Vec<String>,
    running: Vec<(&'static str, Controller)>,
}

impl Cluster {
    async fn of(members: &[&'static str]) -> Self {
        let world = world().await;
        world.ok("POST /api/v1/namespaces", json!({"metadata": {"name": "kube-system"}})).await;
        let scope = &world.api.scope;
        skiff_apiserver::crd::start(&world.api, scope);

        let user = User::named("admin", &["system:masters"]);
        let term = world.api.store.role().borrow().term();
        let client = Client::new(Arc::new(LocalBackend { api: world.api.clone(), term }), user, "test");
        let mut cluster = Self {
            cache: Cache::start(scope, client.clone(), world.clock.clone(), WatchSelector::built_in()),
            // Events are named after their time, so their clock must not stand still.
            recorder: EventRecorder::start(scope, client.clone(), SystemClock::shared(), "test", ""),
            client,
            world,
            root: tempfile::tempdir().unwrap(),
            members: Arc::new(Mutex::new(members.to_vec())),
            skipped: Vec::new(),
            running: Vec::new(),
        };
        for name in members {
            cluster.start(name, &[]).await;
        }
        cluster
    }

    /// Starts or restarts a server, with the data directory of its name.
    async fn start(&mut self, name: &'static str, packaged: &[Packaged]) {
        self.stop(name);
        let folder = self.path(name, "");
        shipped::lay_out(&folder, packaged).unwrap();

        let members = self.members.clone();
        let membership = move || {
            let members = members.lock().unwrap();
            let role = if members[0] == name { Role::Leader } else { Role::Follower };
            Membership { role, servers: Some(members.iter().map(|name| (*name).to_owned()).collect()) }
        };
        let addons = Addons {
            client: self.client.clone(),
            cache: self.cache.clone(),
            recorder: self.recorder.clone(),
            kinds: super::kinds_of(&self.world.api),
            rand: SystemRand::shared(),
            folder,
            ledger: self.root.path().join(name).join("ledger"),
            packaged: packaged.to_vec(),
            skipped: self.skipped.clone(),
            server: name.to_owned(),
            membership: Arc::new(membership),
        };

        // The first attempts fail until Addons are served.
        let mut controller = Controller::open(addons).await;
        until("the first sync", async || controller.resync().await.is_ok()).await;
        self.running.push((name, controller));
    }

    fn stop(&mut self, name: &str) {
        self.running.retain(|(running, _)| *running != name);
    }

    async fn reinstall(&mut self, name: &'static str, packaged: &[Packaged]) {
        fs::remove_dir_all(self.root.path().join(name)).unwrap();
        self.start(name, packaged).await;
    }

    fn set_members(&self, members: &[&'static str]) {
        *self.members.lock().unwrap() = members.to_vec();
    }

    fn path(&self, server: &str, file: &str) -> PathBuf {
        self.root.path().join(server).join("manifests").join(file).components().collect()
    }

    /// Writes a file and lets the servers act on it.
    async fn write(&mut self, server: &str, file: &str, documents: &[String]) {
        let path = self.path(server, file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, documents.join("\n---\n")).unwrap();
        self.wait(0).await;
    }

    fn remove(&self, server: &str, file: &str) {
        fs::remove_file(self.path(server, file)).unwrap();
    }

    /// Lets the servers sync, before and after this many seconds have passed.
    async fn wait(&mut self, secs: u64) {
        for step in [0, 0, secs, 0] {
            self.world.clock.advance(Duration::from_secs(step));
            for (_, controller) in &mut self.running {
                controller.resync().await.unwrap();
            }
        }
    }

    /// Waits for longer than any deletion takes.
    async fn settle(&mut self) {
        self.wait(31).await;
        self.wait(31).await;
    }

    async fn get(&self, path: &str) -> Tree {
        self.world.send(&format!("GET {path}"), Tree::Null).await.1
    }

    async fn exists(&self, path: &str) -> bool {
        let object = self.get(path).await;
        object.has("metadata.uid") && !object.has("metadata.deletionTimestamp")
    }

    /// The ConfigMaps in `default` as `name=value`.
    async fn maps(&self) -> String {
        let entry = |map: &Tree| format!("{}={}", map.text("metadata.name"), map.text("data.v"));
        self.get(MAPS).await.items("items").iter().map(entry).collect::<Vec<_>>().join(" ")
    }

    /// The Addons as `server:file:result`, sorted.
    async fn addons(&self) -> String {
        let entry = |addon: &Tree| {
            let server = addon.text("spec.server").split('/').next().unwrap();
            format!("{server}:{}:{}", addon.text("spec.source"), addon.text("status.result"))
        };
        let mut entries: Vec<String> = self.get(ADDONS).await.items("items").iter().map(entry).collect();
        entries.sort();
        entries.join(" ")
    }

    async fn expect_event(&self, reason: &str, text: &str) {
        let matches = |event: &Tree| event.text("reason") == reason && event.text("message").contains(text);
        let is_recorded = async || self.get("/api/v1/events").await.items("items").iter().any(matches);
        until(&format!("the Event {reason}: {text}"), is_recorded).await;
    }

    /// Stores an Addon and its ConfigMap, as releases up to 0.2 did.
    async fn store_released(&self, server: &str, file: &str, map: &str) {
        self.world.ok(&format!("POST {MAPS}"), json!({"metadata": {"name": map}, "data": {"v": "old"}})).await;
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "namespace": "default", "name": map});
        let addon = json!({
            "apiVersion": "addons.skiff.io/v1", "kind": "Addon", "metadata": {"name": file},
            "spec": {"source": format!("{file}.yaml"), "server": server, "checksum": "00"},
            "status": {"result": "Applied", "message": "", "objects": [object]},
        });
        self.world.ok(&format!("POST {ADDONS}"), addon).await;
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.world.api.scope.cancel();
    }
}

async fn until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    while !is_so().await {
        assert!(tokio::time::Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn map(name: &str, value: &str) -> String {
    format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}, data: {{v: '{value}'}}}}")
}

fn namespace(name: &str, metadata: &str) -> String {
    format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}, {metadata}}}}}")
}

fn claim(name: &str, metadata: &str) -> String {
    let spec = "{accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}";
    format!("{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: {name}, {metadata}}}, spec: {spec}}}")
}

fn component(documents: &[String], is_enabled: bool) -> [Packaged; 1] {
    [Packaged { file: "dns.yaml", text: documents.join("\n---\n"), is_enabled }]
}

#[tokio::test]
async fn removed_files_and_entries_are_deleted_after_30_seconds() {
    let mut c = Cluster::of(&["n1"]).await;
    c.write("n1", "one.yaml", &[map("a", "1"), map("b", "1")]).await;
    c.write("n1", "more/two.yaml", &[map("c", "1")]).await;

    c.remove("n1", "more/two.yaml");
    c.write("n1", "one.yaml", &[map("a", "2")]).await;
    c.wait(29).await;
    assert_eq!(c.maps().await, "a=2 b=1 c=1");

    c.wait(1).await;
    assert_eq!(c.maps().await, "a=2");
    assert_eq!(c.addons().await, "n1:one.yaml:Applied");
}

#[tokio::test]
async fn a_file_that_returns_stops_the_countdown() {
    let mut c = Cluster::of(&["n1"]).await;
    c.write("n1", "a.yaml", &[map("a", "1")]).await;

    for _ in 0..2 {
        c.remove("n1", "a.yaml");
        c.wait(20).await;
        assert_eq!(c.maps().await, "a=1");
        c.write("n1", "a.yaml", &[map("a", "1")]).await;
    }
}

#[tokio::test]
async fn a_file_removed_while_the_server_was_stopped_is_deleted() {
    let mut c = Cluster::of(&["n1"]).await;
    c.write("n1", "a.yaml", &[map("a", "1")]).await;

    c.remove("n1", "a.yaml");
    c.start("n1", &[]).await;
    assert_eq!(c.maps().await, "a=1");
    c.wait(30).await;
    assert_eq!(c.maps().await, "");
}

#[tokio::test]
async fn objects_follow_a_renamed_file_and_a_renamed_server() {
    let mut c = Cluster::of(&["n1"]).await;
    c.write("n1", "a.yaml", &[map("a", "1")]).await;
    let uid = c.get(&format!("{MAPS}/a")).await.text("metadata.uid").to_owned();

    c.remove("n1", "a.yaml");
    c.write("n1", "b.yaml", &[map("a", "2")]).await;
    c.stop("n1");
    fs::rename(c.root.path().join("n1"), c.root.path().join("n9")).unwrap();
    c.set_members(&["n9"]);
    c.start("n9", &[]).await;
    c.settle().await;
    assert_eq!(c.get(&format!("{MAPS}/a")).await.text("metadata.uid"), uid);
    assert_eq!(c.addons().await, "n9:b.yaml:Applied");

    c.remove("n9", "b.yaml");
    c.wait(30).await;
    assert_eq!(c.maps().await, "");
}

#[tokio::test]
async fn another_spelling_of_an_object_is_the_same_object() {
    let autoscaler = |version: &str, metadata: &str| {
        let spec = "{maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}";
        let kind = format!("apiVersion: autoscaling/{version}, kind: HorizontalPodAutoscaler");
        format!("{{{kind}, metadata: {{name: web, {metadata}}}, spec: {spec}}}")
    };
    let mut c = Cluster::of(&["n1"]).await;
    c.write("n1", "a.yaml", &[autoscaler("v1", ""), namespace("x", &format!("{PRUNE}, namespace: z"))]).await;

    c.write("n1", "a.yaml", &[autoscaler("v2", "namespace: default"), namespace("x", PRUNE)]).await;
    c.settle().await;
    assert_eq!(c.addons().await, "n1:a.yaml:Applied");
    assert!(c.exists("/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers/web").await);
    assert!(c.exists("/api/v1/namespaces/x").await);
}

#[tokio::test]
async fn faulty_and_skipped_files_delete_nothing_and_block_no_others() {
    let mut c = Cluster::of(&["n1"]).await;
    for name in ["broken", "dangling", "empty", "skipped", "linked/below", "missing/below", "removed"] {
        c.write("n1", &format!("{name}.yaml"), &[map(name.split('/').next().unwrap(), "1")]).await;
    }

    fs::write(c.path("n1", "broken.yaml"), "kind: [").unwrap();
    fs::write(c.path("n1", "empty.yaml"), "").unwrap();
    c.remove("n1", "dangling.yaml");
    symlink("nowhere", c.path("n1", "dangling.yaml")).unwrap();
    fs::rename(c.path("n1", "skipped.yaml"), c.path("n1", "skipped.yaml.skip")).unwrap();
    fs::remove_dir_all(c.path("n1", "linked")).unwrap();
    symlink("nowhere", c.path("n1", "linked")).unwrap();
    fs::remove_dir_all(c.path("n1", "missing")).unwrap();
    c.remove("n1", "removed.yaml");

    c.settle().await;
    assert_eq!(c.maps().await, "broken=1 dangling=1 empty=1 linked=1 missing=1 skipped=1");
    c.expect_event("ReadManifestFailed", "dangling.yaml").await;
    c.expect_event("ObjectsKept", "kubectl delete configmap missing -n default").await;
}

#[tokio::test]
async fn an_object_that_moves_into_a_faulty_file_is_held() {
    let mut c = Cluster::of(&["n1", "n2"]).await;
    c.write("n1", "a.yaml", &[map("unparsed", "1"), map("mistyped", "1"), map("other", "1")]).await;
    c.write("n1", "b.yaml", &[map("replaced", "1")]).await;

    c.remove("n1", "a.yaml");
    c.write("n2", "c.yaml", &[map("unparsed", "1"), "kind: [".into()]).await;
    c.write("n1", "d.yaml", &[map("mistyped", "1").replace("ConfigMap", "Configmap")]).await;
    c.write("n1", "b.yaml", &[map("Invalid_Name", "1")]).await;
    c.settle().await;
    assert_eq!(c.maps().await, "mistyped=1 replaced=1 unparsed=1");
    c.expect_event("DeletionPostponed", "unparsed is not deleted until c.yaml on n2").await;

    // A file that has never been read may declare anything.
    symlink("nowhere", c.path("n2", "link.yaml")).unwrap();
    for (server, file) in [("n1", "b.yaml"), ("n2", "c.yaml"), ("n1", "d.yaml")] {
        c.remove(server, file);
    }
    c.settle().await;
    assert_eq!(c.maps().await, "mistyped=1 replaced=1 unparsed=1");

    c.remove("n2", "link.yaml");
    c.settle().await;
    assert_eq!(c.maps().await, "");
}

#[tokio::test]
async fn a_missing_or_replaced_folder_deletes_nothing() {
    let mut c = Cluster::of(&["n1"]).await;
    c.write("n1", "a.yaml", &[map("a", "1")]).await;
    let away = c.root.path().join("away");

    fs::rename(c.path("n1", ""), &away).unwrap();
    c.settle().await;
    assert_eq!(c.addons().await, "n1:a.yaml:Failed");

    // A start creates the folder again.
    c.start("n1", &[]).await;
    c.settle().await;
    assert_eq!(c.maps().await, "a=1");

    fs::remove_dir_all(c.path("n1", "")).unwrap();
    fs::rename(&away, c.path("n1", "")).unwrap();
    c.wait(0).await;
    c.remove("n1", "a.yaml");
    c.wait(30).await;
    assert_eq!(c.maps().await, "");
}

#[tokio::test]
async fn a_new_data_directory_deletes_nothing() {
    let mut c = Cluster::of(&["n1"]).await;
    c.write("n1", "a.yaml", &[map("a", "1"), map("b", "1")]).await;

    c.reinstall("n1", &[]).await;
    c.settle().await;
    c.expect_event("ObjectsKept", "kubectl delete configmap b -n default").await;

    c.write("n1", "a.yaml", &[map("a", "2")]).await;
    c.settle().await;
    assert_eq!(c.maps().await, "a=2 b=1");
}

#[tokio::test]
async fn a_restored_snapshot_brings_back_the_objects_of_a_removed_file() {
    let mut c = Cluster::of(&["n1"]).await;
    c.write("n1", "a.yaml", &[map("a", "1")]).await;
    let snapshot = [(MAPS, c.get(&format!("{MAPS}/a")).await), (ADDONS, c.get(&format!("{ADDONS}/a")).await)];
    c.remove("n1", "a.yaml");
    c.settle().await;

    for (collection, mut object) in snapshot {
        object.unset("metadata.resourceVersion");
        c.world.ok(&format!("POST {collection}"), object).await;
    }
    c.start("n1", &[]).await;
    c.settle().await;
    assert_eq!(c.maps().await, "a=1");

    // The Addon lists the object for as long as it exists.
    c.world.ok(&format!("DELETE {MAPS}/a"), Tree::Null).await;
    let is_gone = async || {
        c.wait(0).await;
        c.addons().await.is_empty()
    };
    until("the Addon to go", is_gone).await;
}

#[tokio::test]
async fn an_object_that_somebody_created_again_is_kept() {
    let mut c = Cluster::of(&["n1"]).await;
    c.write("n1", "a.yaml", &[map("a", "1")]).await;

    c.remove("n1", "a.yaml");
    c.world.ok(&format!("DELETE {MAPS}/a"), Tree::Null).await;
    c.world.ok(&format!("POST {MAPS}"), json!({"metadata": {"name": "a"}, "data": {"v": "own"}})).await;
    c.settle().await;
    assert_eq!(c.maps().await, "a=own");
}

#[tokio::test]
async fn objects_that_may_hold_data_need_the_annotation() {
    let definition = format!(
        "{{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {{name: dbs.example.com, {PRUNE}}},
          spec: {{group: example.com, scope: Namespaced, names: {{kind: Db, plural: dbs}},
            versions: [{{name: v1, served: true, storage: true, schema: {{openAPIV3Schema: {{type: object}}}}}}]}}}}"
    );
    let db = |name: &str, metadata: &str| {
        format!("{{apiVersion: example.com/v1, kind: Db, metadata: {{name: {name}, {metadata}}}}}")
    };
    let documents = [
        definition,
        db("kept", ""),
        db("pruned", PRUNE),
        claim("kept", ""),
        claim("pruned", PRUNE),
        namespace("kept", ""),
        namespace("pruned", PRUNE),
        claim("pruned", &format!("namespace: pruned, {PRUNE}")),
        namespace("with-claim", PRUNE),
        claim("kept", "namespace: with-claim"),
        namespace("shared", PRUNE),
    ];
    let mut c = Cluster::of(&["n1"]).await;
    c.write("n1", "a.yaml", &documents).await;
    c.write("n1", "b.yaml", &[claim("other", "namespace: shared")]).await;
    let is_applied = async || {
        c.wait(60).await;
        c.addons().await == "n1:a.yaml:Applied n1:b.yaml:Applied"
    };
    until("the custom resources", is_applied).await;

    c.remove("n1", "a.yaml");
    c.settle().await;

    let claims = "/api/v1/namespaces/default/persistentvolumeclaims";
    for collection in ["/api/v1/namespaces", claims, "/apis/example.com/v1/namespaces/default/dbs"] {
        assert!(c.exists(&format!("{collection}/kept")).await, "{collection}");
        assert!(!c.exists(&format!("{collection}/pruned")).await, "{collection}");
    }
    assert!(c.exists("/api/v1/namespaces/with-claim").await);
    assert!(c.exists("/api/v1/namespaces/shared").await);
    assert!(c.exists("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/dbs.example.com").await);
    c.expect_event("ObjectKept", "kubectl delete db.example.com kept -n default").await;
}

#[tokio::test]
async fn an_object_stays_until_the_last_server_removes_it() {
    let mut c = Cluster::of(&["n1", "n2"]).await;
    c.write("n2", "a.yaml", &[map("a", "1")]).await;
    assert_eq!(c.maps().await, "a=1", "a follower applies its folder");
    c.write("n1", "a.yaml", &[map("a", "1")]).await;

    c.stop("n2");
    c.remove("n1", "a.yaml");
    c.settle().await;
    assert_eq!(c.maps().await, "a=1", "a stopped server counts");

    c.remove("n2", "a.yaml");
    c.start("n2", &[]).await;
    c.wait(30).await;
    assert_eq!(c.maps().await, "");
    assert_eq!(c.addons().await, "");
}

#[tokio::test]
async fn the_delay_starts_with_the_last_removal() {
    let mut c = Cluster::of(&["n1", "n2"]).await;
    for server in ["n1", "n2"] {
        c.write(server, "a.yaml", &[map("a", "1")]).await;
    }

    c.remove("n1", "a.yaml");
    c.wait(20).await;
    c.remove("n2", "a.yaml");
    c.wait(29).await;
    assert_eq!(c.maps().await, "a=1");
    c.wait(1).await;
    assert_eq!(c.maps().await, "");
}

#[tokio::test]
async fn reinstalling_or_removing_a_server_deletes_nothing_and_ends_its_declarations() {
    let mut c = Cluster::of(&["n1", "n2", "n3"]).await;
    for server in ["n1", "n2", "n3"] {
        c.write(server, "shared.yaml", &[map("shared", "1")]).await;
        c.write(server, "own.yaml", &[map(server, "1")]).await;
    }

    c.reinstall("n2", &[]).await;
    c.stop("n3");
    c.set_members(&["n1", "n2"]);
    c.settle().await;
    assert_eq!(c.maps().await, "n1=1 n2=1 n3=1 shared=1");
    assert_eq!(c.addons().await, "n1:own.yaml:Applied n1:shared.yaml:Applied n2:own.yaml:Removed");

    c.remove("n1", "shared.yaml");
    c.wait(30).await;
    assert_eq!(c.maps().await, "n1=1 n2=1 n3=1");
}

#[tokio::test]
async fn in_a_conflict_the_object_stays_as_it_is() {
    let mut c = Cluster::of(&["n1", "n2"]).await;
    c.write("n1", "a.yaml", &[map("a", "1"), map("b", "1")]).await;
    let respelled =
        "# the same\ndata: {v: '1'}\nkind: ConfigMap\napiVersion: v1\nmetadata: {name: a, namespace: default}";
    c.write("n2", "b.yaml", &[respelled.into()]).await;
    assert_eq!(c.addons().await, "n1:a.yaml:Applied n2:b.yaml:Applied");

    c.write("n1", "a.yaml", &[map("a", "2"), map("b", "2")]).await;
    c.start("n1", &[]).await;
    c.settle().await;
    assert_eq!(c.maps().await, "a=1 b=2");
    assert_eq!(c.addons().await, "n1:a.yaml:Conflict n2:b.yaml:Conflict");
    c.expect_event("ManifestConflict", "ConfigMap default/a is declared differently in b.yaml on n2").await;

    c.remove("n2", "b.yaml");
    c.wait(30).await;
    assert_eq!(c.maps().await, "a=2 b=2");

    c.write("n1", "c.yaml", &[map("a", "3")]).await;
    assert_eq!(c.maps().await, "a=2 b=2", "files of one server conflict too");
}

#[tokio::test]
async fn addons_of_released_versions_are_taken_over_and_delete_nothing() {
    let mut c = Cluster::of(&["n1"]).await;
    c.stop("n1");
    c.set_members(&["n1", "n2"]);
    for (server, name) in [("n1", "present"), ("n1", "absent"), ("n2", "other"), ("former", "former")] {
        c.store_released(server, name, name).await;
    }
    for name in ["present", "other"] {
        fs::write(c.path("n1", &format!("{name}.yaml")), map(name, "new")).unwrap();
    }

    c.start("n1", &[]).await;
    c.settle().await;
    assert_eq!(c.maps().await, "absent=old former=old other=old present=new");
    assert_eq!(
        c.addons().await,
        "n1:absent.yaml:Removed n1:former.yaml:Removed n1:other.yaml:Conflict n1:present.yaml:Applied \
         n2:other.yaml:Applied"
    );
}

#[tokio::test]
async fn the_leader_decides_between_versions_of_a_packaged_manifest() {
    let old = component(&[map("changed", "old"), map("dropped", "old")], true);
    let new = component(&[map("added", "new"), map("changed", "new")], true);
    let mut c = Cluster::of(&["n1", "n2"]).await;
    c.start("n1", &old).await;
    c.start("n2", &old).await;

    c.start("n2", &new).await;
    c.settle().await;
    assert_eq!(c.maps().await, "added=new changed=old dropped=old");
    assert_eq!(c.addons().await, "n1:dns.yaml:Applied n2:dns.yaml:Applied");

    c.set_members(&["n2", "n1"]);
    c.wait(0).await;
    assert_eq!(c.maps().await, "added=new changed=new dropped=old");

    c.start("n1", &new).await;
    c.settle().await;
    assert_eq!(c.maps().await, "added=new changed=new");
}

#[tokio::test]
async fn a_component_is_removed_at_once_when_the_last_server_disables_it() {
    let documents = [map("dns", "1")];
    let mut c = Cluster::of(&["n1", "n2"]).await;
    c.start("n1", &component(&documents, true)).await;
    c.start("n2", &component(&documents, true)).await;

    c.start("n1", &component(&documents, false)).await;
    c.settle().await;
    assert_eq!(c.maps().await, "dns=1");

    c.reinstall("n2", &component(&documents, false)).await;
    assert_eq!(c.maps().await, "");
    assert_eq!(c.addons().await, "");
}

#[tokio::test]
async fn a_users_file_with_the_name_of_a_packaged_one_keeps_its_objects() {
    for is_enabled in [true, false] {
        let mut c = Cluster::of(&["n1"]).await;
        c.write("n1", "dns.yaml", &[map("own", "1")]).await;

        c.start("n1", &component(&["# none".into()], is_enabled)).await;
        c.settle().await;
        assert_eq!(c.maps().await, "own=1");
    }
}

#[tokio::test]
async fn disable_skips_a_users_file_and_keeps_its_objects() {
    let mut c = Cluster::of(&["n1"]).await;
    c.write("n1", "Extra.yaml", &[map("a", "1")]).await;
    c.write("n1", "dns.yaml", &[map("own", "1")]).await;

    c.skipped = vec!["extra".into()];
    c.start("n1", &component(&["# packaged".into()], false)).await;
    c.write("n1", "Extra.yaml", &[map("b", "1")]).await;
    c.write("n1", "extra/c.yaml", &[map("c", "1")]).await;
    c.settle().await;
    assert_eq!(c.maps().await, "a=1 own=1");
    assert_eq!(c.addons().await, "n1:Extra.yaml:Skipped n1:dns.yaml:Applied n1:extra/c.yaml:Skipped");
}

#[tokio::test]
async fn saved_objects_and_lists_are_applied() {
    let mut c = Cluster::of(&["n1"]).await;
    let metadata = json!({"name": "a", "uid": "old", "resourceVersion": "1", "managedFields": [{"manager": "m"}]});
    for value in ["1", "2"] {
        let items = json!([{"metadata": metadata, "data": {"v": value}}]);
        let list = json!({"apiVersion": "v1", "kind": "ConfigMapList", "items": items});
        c.write("n1", "saved.json", &[format!("{list}\n{list}")]).await;
        assert_eq!(c.maps().await, format!("a={value}"));
    }
}

#[tokio::test]
async fn repeated_variables_are_kept_until_the_file_drops_them() {
    let mut c = Cluster::of(&["n1"]).await;
    let repeated = json!([{"name": "A", "value": "1"}, {"name": "A", "value": "$(A)2"}]);
    for (labels, env) in [(json!({"x": "1"}), &repeated), (json!({"y": "1"}), &json!([{"name": "B", "value": "3"}]))] {
        let template = json!({"spec": {"containers": [{"name": "c", "image": "i", "env": env}]}});
        let metadata = json!({"name": "t", "labels": labels});
        let object = json!({"apiVersion": "v1", "kind": "PodTemplate", "metadata": metadata, "template": template});
        c.write("n1", "t.json", &[object.to_string()]).await;

        let stored = c.get("/api/v1/namespaces/default/podtemplates/t").await;
        assert_eq!(&stored.items("template.spec.containers")[0]["env"], env);
        assert_eq!(stored["metadata"]["labels"], labels);
    }
}

fn block_map(name: &str, value: &str) -> String {
    format!("apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: {name}\ndata:\n  v: {value}")
}

#[tokio::test]
async fn a_file_that_an_interrupted_copy_has_cut_off_changes_nothing() {
    let value = "x".repeat(5000);
    let mut c = Cluster::of(&["n1"]).await;
    c.write("n1", "a.yaml", &[block_map("a", &value), block_map("b", "one\n")]).await;

    c.write("n1", "a.yaml", &[block_map("a", &value)[..4096].to_owned()]).await;
    c.start("n1", &[]).await;
    c.settle().await;
    assert_eq!(c.maps().await.replace(&value, "whole"), "a=whole b=one");
    assert_eq!(c.addons().await, "n1:a.yaml:Failed");
}

#[tokio::test]
async fn a_file_that_has_lost_its_final_line_break_applies_but_deletes_nothing() {
    let mut c = Cluster::of(&["n1"]).await;
    c.write("n1", "a.yaml", &[block_map("a", "old"), block_map("b", "old\n")]).await;

    c.write("n1", "a.yaml", &[block_map("a", "new")]).await;
    c.start("n1", &[]).await;
    c.settle().await;
    assert_eq!(c.maps().await, "a=new b=old");
    c.expect_event("DeletionPostponed", "b is not deleted until a.yaml on n1").await;

    c.write("n1", "a.yaml", &[block_map("a", "new\n")]).await;
    c.settle().await;
    assert_eq!(c.maps().await, "a=new");
}

#[tokio::test]
async fn a_file_that_has_lost_its_end_within_a_line_deletes_only_when_that_is_confirmed() {
    let mut c = Cluster::of(&["n1"]).await;
    for name in ["deleted", "ended", "marked"] {
        let documents = [block_map(name, "x\n"), block_map(&format!("{name}-last"), "x\n")];
        c.write("n1", &format!("{name}.yaml"), &documents).await;
        c.write("n1", &format!("{name}.yaml"), &[block_map(name, "x")]).await;
    }
    c.start("n1", &[]).await;
    c.settle().await;
    assert_eq!(c.maps().await.matches("-last").count(), 3);
    assert_eq!(c.addons().await.matches("Unconfirmed").count(), 3);

    c.world.ok(&format!("DELETE {MAPS}/deleted-last"), Tree::Null).await;
    c.write("n1", "marked.yaml", &[block_map("marked", "x\n...\n")]).await;
    c.write("n1", "ended.yaml", &[block_map("ended", "x\n")]).await;
    let is_applied = async || {
        c.settle().await;
        c.addons().await.matches("Applied").count() == 3
    };
    until("the confirmations", is_applied).await;
    assert_eq!(c.maps().await, "deleted=x ended=x marked=x");
}

#[tokio::test]
async fn a_stale_file_wins_no_conflict_while_the_other_is_away() {
    let mut c = Cluster::of(&["n1", "n2"]).await;
    c.write("n1", "more/a.yaml", &[map("a", "new")]).await;
    c.write("n2", "a.yaml", &[map("a", "stale")]).await;

    c.remove("n1", "more/a.yaml");
    c.wait(29).await;
    assert_eq!(c.maps().await, "a=new", "a file that is being replaced");
    c.write("n1", "more/a.yaml", &[map("a", "new")]).await;

    fs::remove_dir_all(c.path("n1", "more")).unwrap();
    c.settle().await;
    assert_eq!(c.maps().await, "a=new", "a missing folder");
    c.reinstall("n1", &[]).await;
    c.settle().await;
    assert_eq!(c.maps().await, "a=new", "a new data directory");
    assert_eq!(c.addons().await, "n1:more/a.yaml:Removed n2:a.yaml:Conflict");

    c.write("n2", "a.yaml", &[map("a", "new")]).await;
    assert_eq!(c.addons().await, "n2:a.yaml:Applied");
}

#[tokio::test]
async fn a_file_whose_addon_would_be_too_large_fails_with_the_reason() {
    let mut c = Cluster::of(&["n1"]).await;
    let maps: Vec<String> = (0..5_000).map(|number| map(&format!("{}{number}", "a".repeat(240)), "1")).collect();
    fs::write(c.path("n1", "a.yaml"), maps.join("\n---\n")).unwrap();

    assert!(c.running[0].1.resync().await.is_err());
    assert_eq!(c.addons().await, "n1:a.yaml:Failed");
    c.expect_event("ApplyManifestFailed", "split the file").await;
}

#[tokio::test]
async fn servers_with_copies_of_one_ledger_come_to_rest() {
    let mut c = Cluster::of(&["n1", "n2"]).await;
    c.write("n1", "a.yaml", &[map("a", "1")]).await;
    fs::copy(c.path("n1", "a.yaml"), c.path("n2", "a.yaml")).unwrap();
    fs::copy(c.root.path().join("n1/ledger"), c.root.path().join("n2/ledger")).unwrap();
    c.start("n2", &[]).await;

    assert!(c.running[0].1.resync().await.is_err());
    c.settle().await;
    assert_eq!(c.addons().await, "n1:a.yaml:Applied n2:a.yaml:Applied");
    assert_eq!(c.maps().await, "a=1");
}

#[tokio::test]
async fn a_component_is_disabled_although_its_file_cannot_be_removed() {
    let documents = [map("dns", "1")];
    let mut c = Cluster::of(&["n1"]).await;
    c.start("n1", &component(&documents, true)).await;
    c.start("n1", &component(&documents, false)).await;

    c.write("n1", "dns.yaml", &documents).await;
    assert_eq!(c.maps().await, "");
}

#[tokio::test]
async fn a_saved_job_gets_a_selector_of_its_own() {
    let labels = json!({"controller-uid": "old", "batch.kubernetes.io/controller-uid": "old", "job-name": "j"});
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]});
    let selector = json!({"matchLabels": {"batch.kubernetes.io/controller-uid": "old"}});
    let spec = json!({"selector": selector, "template": {"metadata": {"labels": labels}, "spec": pod}});
    let metadata = json!({"name": "j", "uid": "old", "labels": labels});
    let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec});

    let mut c = Cluster::of(&["n1"]).await;
    c.write("n1", "job.json", &[job.to_string()]).await;
    c.start("n1", &[]).await;
    assert_eq!(c.addons().await, "n1:job.json:Applied");
}
