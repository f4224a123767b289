//! Access to a server process: webhook and ABAC authorization, reloading, static tokens and the kubeconfig.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use k8s_openapi::api::core::v1::ConfigMap;
use kube::Error;
use kube::api::{Api, ListParams};
use serde_json::{Value, json};
use skiff_harness::wait::Wait;

use crate::loopback::{Loopback, serve};
use crate::server::Server;

/// Allows `ann`, denies `bob` and has no opinion on others. Records the reviewed users.
async fn webhook(folder: &Path) -> Arc<Mutex<BTreeSet<String>>> {
    let asked = Arc::new(Mutex::new(BTreeSet::new()));
    let seen = asked.clone();
    let (Loopback { url, authority }, working) = serve(move |_, body| {
        let mut review: Value = serde_json::from_slice(body).unwrap();
        seen.lock().unwrap().insert(review["spec"]["user"].as_str().unwrap_or_default().to_owned());
        review["status"] = match review["spec"]["user"].as_str() {
            Some("ann") => json!({"allowed": true, "reason": "ann may"}),
            Some("bob") => json!({"allowed": false, "denied": true, "reason": "bob may not"}),
            _ => json!({"allowed": false}),
        };
        (200, review.to_string())
    })
    .await;
    tokio::spawn(working);
    std::fs::write(folder.join("ca.pem"), authority).unwrap();
    let kubeconfig = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "w",
        "clusters": [{"name": "w", "cluster": {"server": url, "certificate-authority": folder.join("ca.pem")}}],
        "users": [{"name": "w", "user": {}}],
        "contexts": [{"name": "w", "context": {"cluster": "w", "user": "w"}}],
    });
    std::fs::write(folder.join("webhook.yaml"), kubeconfig.to_string()).unwrap();
    asked
}

/// Writes the configuration: the webhook for requests that match `condition`, then Node and RBAC.
fn configure(folder: &Path, condition: &str) -> String {
    let path = folder.join("authorization.yaml");
    let webhook = json!({
        "timeout": "3s", "subjectAccessReviewVersion": "v1", "matchConditionSubjectAccessReviewVersion": "v1",
        "failurePolicy": "NoOpinion", "authorizedTTL": "1s", "unauthorizedTTL": "1s",
        "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": folder.join("webhook.yaml")},
        "matchConditions": [{"expression": condition}],
    });
    let config = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration",
        "authorizers": [
            {"type": "Webhook", "name": "w", "webhook": webhook},
            {"type": "Node", "name": "node"},
            {"type": "RBAC", "name": "rbac"},
        ],
    });
    std::fs::write(&path, config.to_string()).unwrap();
    path.display().to_string()
}

/// Lists ConfigMaps as `user`. The error is the denial message.
async fn lists(server: &Server, user: &str) -> Result<(), String> {
    let client = server.client(|config| config.auth_info.impersonate = Some(user.to_owned())).await;
    match Api::<ConfigMap>::namespaced(client, "default").list(&ListParams::default()).await {
        Ok(_) => Ok(()),
        Err(Error::Api(status)) if status.code == 403 => Err(status.message),
        Err(other) => panic!("{user}: {other}"),
    }
}

#[tokio::test]
async fn webhook_configuration_is_applied_and_reloaded() {
    let folder = tempfile::tempdir().unwrap();
    let asked = webhook(folder.path()).await;
    let config = configure(folder.path(), "request.user != 'carl'");
    let server = Server::start_with(&["--authorization-config", &config]).await;

    lists(&server, "ann").await.unwrap();
    assert!(lists(&server, "bob").await.unwrap_err().ends_with(": bob may not"));
    let told = lists(&server, "carl").await.unwrap_err();
    assert!(told.starts_with("configmaps is forbidden: User \"carl\" cannot list resource"), "{told}");
    let seen = asked.lock().unwrap().clone();
    assert!(seen.contains("ann") && seen.contains("bob"), "{seen:?}");
    assert!(!seen.contains("carl"), "the match condition excludes carl");

    // An invalid file is ignored, and a valid one is loaded.
    std::fs::write(&config, "kind: Nonsense").unwrap();
    let reloaded = async |result: &str| {
        let request = http::Request::get("/metrics").body(Vec::new()).unwrap();
        let page = server.admin().await.request_text(request).await.unwrap();
        let family = "apiserver_authorization_config_controller_automatic_reloads_total";
        page.lines().any(|line| line.starts_with(family) && line.contains(&format!("status=\"{result}\"")))
    };
    let waited = async |result: &str| {
        // The server checks the file every fifteen seconds.
        Wait::secs(60).every_ms(200).until(&format!("reload {result}"), async || reloaded(result).await).await;
    };
    waited("failure").await;
    lists(&server, "ann").await.unwrap();
    configure(folder.path(), "request.user == 'bob'");
    waited("success").await;
    assert!(lists(&server, "ann").await.is_err(), "the match condition now excludes ann");
    assert!(lists(&server, "bob").await.unwrap_err().ends_with(": bob may not"));
}

#[tokio::test]
async fn abac_policies_grant_access_in_addition_to_rbac() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("policies.jsonl");
    let spec = json!({"user": "ann", "namespace": "default", "resource": "configmaps", "readonly": true});
    let policy = json!({"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": spec});
    std::fs::write(&file, format!("# who may what\n{policy}\n")).unwrap();
    let file = file.display().to_string();
    let server =
        Server::start_with(&["--authorization-mode=Node,RBAC,ABAC", "--authorization-policy-file", &file]).await;
    lists(&server, "ann").await.unwrap();
    assert!(lists(&server, "bob").await.unwrap_err().ends_with(": No policy matched."));
}

#[tokio::test]
async fn static_tokens_authenticate_their_users() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "\u{feff}sesame,ann,1,\"dev,system:masters\"\r\nplain,bob,2\r\n").unwrap();
    let argument = format!("token-auth-file={}", file.path().display());
    let server = Server::start_with(&["--kube-apiserver-arg", &argument]).await;
    for (token, expected) in [("sesame", 200), ("plain", 403), ("other", 401)] {
        let auth_info = kube::config::AuthInfo { token: Some(token.to_owned().into()), ..Default::default() };
        let client = server.client(|config| config.auth_info = auth_info).await;
        let code = match Api::<ConfigMap>::namespaced(client, "default").list(&ListParams::default()).await {
            Ok(_) => 200,
            Err(Error::Api(status)) => status.code,
            Err(other) => panic!("{token}: {other}"),
        };
        assert_eq!(code, expected, "{token}");
    }
}

#[tokio::test]
async fn a_group_may_read_the_kubeconfig() {
    // Users other than root can choose only a group of their own.
    let group = if nix::unistd::geteuid().is_root() { 4321 } else { nix::unistd::getegid().as_raw() };
    let flags = ["--write-kubeconfig-mode=640", "--write-kubeconfig-group", &group.to_string()];
    let server = Server::start_with(&flags).await;
    let file = std::fs::metadata(server.kubeconfig_path()).unwrap();
    assert_eq!((file.gid(), file.mode() & 0o777), (group, 0o640));
}
