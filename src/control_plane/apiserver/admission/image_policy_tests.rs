//! Tests of ImagePolicyWebhook with complete requests, and a webhook on loopback.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use super::*;
use crate::admission::Config;
use crate::loopback::{Loopback, serve};
use crate::tests::{World, world_admitting};

const PODS: &str = "/api/v1/namespaces/default/pods";

/// A server whose webhook allows all images but `bad`, and fails for `unknown`.
struct Guarded {
    world: World,
    specs: Arc<Mutex<Vec<Tree>>>,
}

impl Guarded {
    async fn start(default_allow: bool) -> Self {
        let specs = Arc::new(Mutex::new(Vec::new()));
        let received = specs.clone();
        let serving = serve(move |_, body| {
            let review: Tree = serde_json::from_slice(body).unwrap();
            received.lock().push(review["spec"].clone());
            let has = |image: &str| review.items("spec.containers").iter().any(|it| it.text("image") == image);
            let code = if has("unknown") { 503 } else { 200 };
            let allowed = !has("bad");
            (code, json!({"status": {"allowed": allowed, "reason": "unsigned"}}).to_string())
        });
        let (Loopback { url, authority }, working) = serving.await;

        let dir = tempfile::tempdir().unwrap();
        let cluster =
            json!({"server": format!("{url}/review"), "certificate-authority-data": BASE64_STANDARD.encode(authority)});
        let kubeconfig = dir.path().join("kubeconfig").display().to_string();
        std::fs::write(&kubeconfig, json!({"clusters": [{"name": "c", "cluster": cluster}]}).to_string()).unwrap();
        let settings =
            json!({"imagePolicy": {"kubeconfigFile": kubeconfig, "allowTTL": 50, "defaultAllow": default_allow}});
        let file = json!({
            "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration",
            "plugins": [{"name": NAME, "configuration": settings}],
        });
        std::fs::write(dir.path().join("main"), file.to_string()).unwrap();

        let mut config = Config::default();
        config.switch("ServiceAccount", false).unwrap();
        config.switch(NAME, true).unwrap();
        assert_eq!(config.load(&dir.path().join("main")), Ok(Vec::new()));
        let world = world_admitting(config).await;
        world.api.scope.spawn("webhook", working);
        Self { world, specs }
    }

    async fn create(&self, name: &str, image: &str) -> (u16, Tree) {
        let metadata = json!({"name": name, "annotations": {"a.image-policy.k8s.io/ticket": "7", "private": "x"}});
        let spec = json!({"containers": [{"name": "c", "image": image}]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
        self.world.send(&format!("POST {PODS}"), pod).await
    }

    fn reviews(&self) -> usize {
        self.specs.lock().len()
    }
}

#[tokio::test]
async fn the_image_policy_decides_on_new_pods_and_is_remembered() {
    let guarded = Guarded::start(false).await;
    let (code, status) = guarded.create("a", "bad").await;
    assert!(code == 403 && status.text("message").ends_with("denied one or more images: unsigned"), "{status}");
    let annotations = json!({"a.image-policy.k8s.io/ticket": "7"});
    let expected = json!({"containers": [{"image": "bad"}], "annotations": annotations, "namespace": "default"});
    assert_eq!(guarded.specs.lock()[0], expected);

    assert_eq!(guarded.create("a", "good").await.0, 201);
    assert_eq!(guarded.create("b", "good").await.0, 201);
    assert_eq!(guarded.reviews(), 2);
    guarded.world.clock.advance(Duration::from_secs(50));
    assert_eq!(guarded.create("c", "good").await.0, 201);
    assert_eq!(guarded.reviews(), 3);
}

#[tokio::test]
async fn the_image_policy_sees_changed_images_and_ephemeral_containers() {
    let guarded = Guarded::start(false).await;
    let (_, pod) = guarded.create("a", "good").await;
    for (list, name, path) in
        [("spec.containers", "c", "a"), ("spec.ephemeralContainers", "e", "a/ephemeralcontainers")]
    {
        let mut changed = pod.clone();
        changed.set(list, json!([{"name": name, "image": "bad", "imagePullPolicy": "Always"}]));
        let (code, status) = guarded.world.send(&format!("PUT {PODS}/{path}"), changed).await;
        assert!(code == 403 && status.text("message").ends_with("unsigned"), "{status}");
    }

    let before = guarded.reviews();
    let mut changed = pod;
    changed.set("metadata.annotations", json!({"other": "x"}));
    assert_eq!(guarded.world.send(&format!("PUT {PODS}/a"), changed).await.0, 200);
    assert_eq!(guarded.reviews(), before);
}

#[tokio::test]
async fn a_failing_image_policy_admits_pods_only_with_default_allow() {
    for (default_allow, code) in [(false, 403), (true, 201)] {
        assert_eq!(Guarded::start(default_allow).await.create("a", "unknown").await.0, code);
    }
}

#[test]
fn an_image_policy_without_a_webhook_is_an_error() {
    let mut config = Config::default();
    assert_eq!(config.check(), Ok(()));
    config.switch(NAME, true).unwrap();
    assert!(config.check().is_err());
    assert_eq!(Settings::read(&json!({"imagePolicy": {}})).unwrap_err(), "kubeConfigFile is required");
}
