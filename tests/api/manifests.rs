//! The manifests folders of real servers. The rules have their tests in `src/cmd/manifests`.

use k8s_openapi::api::core::v1::ConfigMap;

use crate::server::Server;
use crate::servers::until;

#[tokio::test]
async fn a_follower_applies_its_own_folder() {
    let first = Server::with("first", &[]).await;
    let second = first.joined_by("second").await;

    for (server, name) in [(&first, "first"), (&second, "second")] {
        let manifest = format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}}}");
        std::fs::create_dir_all(server.path("server/manifests")).unwrap();
        std::fs::write(server.path(&format!("server/manifests/{name}.yaml")), manifest).unwrap();
    }

    let maps = kube::Api::<ConfigMap>::namespaced(first.admin().await, "default");
    until("both files are applied", async || maps.get("first").await.is_ok() && maps.get("second").await.is_ok()).await;
}
