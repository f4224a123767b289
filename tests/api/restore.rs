//! A snapshot and the token restore a cluster on a new machine.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::Secret;
use kube::config::{KubeConfigOptions, Kubeconfig};

use crate::encryption::{found, read, value_of, write};
use crate::server::Server;

const RULES: &str =
    "{apiVersion: apiserver.config.k8s.io/v1, kind: EncryptionConfiguration, resources: [{resources: [secrets],
  providers: [{aesgcm: {keys: [{name: one, secret: MDEyMzQ1Njc4OWFiY2RlZg==}]}}]}]}";

pub fn restored(server: &Server, args: &[&str]) -> String {
    let (is_restored, said) = server.restore(args);
    assert!(is_restored, "{said}");
    said
}

fn refused(server: &Server, args: &[&str]) -> String {
    let (is_restored, said) = server.restore(args);
    assert!(!is_restored, "{said}");
    said
}

async fn reads_secret(kubeconfig: Kubeconfig) -> bool {
    let config = kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await;
    let client = kube::Client::try_from(config.expect("a usable kubeconfig")).expect("a client");
    kube::Api::<Secret>::default_namespaced(client).get("a").await.is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_server_returns_with_its_keys_and_networks() {
    let flags =
        ["--token=open-sesame", "--agent-token=only-agents", "--secrets-encryption", "--service-cidr=10.9.0.0/16"];
    let mut server = Server::start_with(&[&flags[..], &["--snapshot-compress=false"]].concat()).await;
    write(&server, "a", "hidden").await;
    let files = ["tls/server-ca.crt", "tls/client-ca.key", "tls/service.key", "token", "agent-token"];
    let contents = |server: &Server| files.map(|name| server.read(&format!("server/{name}")));
    let before = contents(&server);
    let snapshot = server.back_up();
    let bytes = std::fs::read(&snapshot).expect("a snapshot");
    assert!(!String::from_utf8_lossy(&bytes).contains("PRIVATE KEY"));

    let kubeconfig = server.lose();
    for token in [&[][..], &["--token=only-agents"]] {
        assert!(refused(&server, &[&[snapshot.as_str()], token].concat()).contains("--token"));
        assert!(!server.data().exists(), "a refused restore leaves nothing behind");
    }

    let said = restored(&server, &[&snapshot, "--token=open-sesame"]);
    assert!(["[1/3] reading", "[2/3] opening", "[3/3] writing"].iter().all(|step| said.contains(step)), "{said}");

    server.args.truncate(1);
    server.launch().await;
    assert!(reads_secret(kubeconfig).await);
    assert_eq!(contents(&server), before);
    assert_eq!(found(&server.data(), "hidden"), Vec::<PathBuf>::new());
    assert!(server.read("server/restored.yaml").contains("10.9.0.0/16"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_installation_is_replaced_and_a_cluster_in_use_is_not() {
    let dir = tempfile::tempdir().expect("a directory");
    let rules = dir.path().join("rules.yaml");
    std::fs::write(&rules, RULES).expect("a file");
    let flag = format!("--encryption-provider-config={}", rules.display());
    let mut server = Server::start_with(&["--token=open-sesame", &flag]).await;
    write(&server, "a", "hidden").await;
    let snapshot = server.back_up();
    let kubeconfig = server.lose();
    drop(dir);

    server.args.truncate(1);
    server.launch().await;
    assert!(refused(&server, &[&snapshot, "--token=open-sesame"]).contains("in use by another process"));
    server.kill();
    restored(&server, &[&snapshot, "--token=open-sesame"]);
    server.launch().await;
    assert!(reads_secret(kubeconfig).await);
    assert_eq!(found(&server.data(), "hidden"), Vec::<PathBuf>::new());

    let mut other = Server::start_with(&["--token=open-sesame"]).await;
    write(&other, "b", "precious").await;
    other.kill();
    let authority = other.read("server/tls/server-ca.crt");
    assert!(refused(&other, &[&snapshot, "--token=open-sesame"]).contains("another cluster"));
    restored(&other, &[&snapshot, "--token=open-sesame", "--other-cluster"]);
    other.launch().await;
    assert_eq!(read(&other, "a").await, value_of("hidden"));
    assert_eq!(other.read("server/tls/server-ca.crt"), authority);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotations_are_not_undone_in_place_and_reach_a_new_machine() {
    let mut server = Server::start_with(&["--token=old-token"]).await;
    write(&server, "a", "kept").await;
    let older = server.back_up();
    let said = server.administer(&["token", "rotate", "--new-token=new-token"]);
    assert!(said.contains("older snapshots need the old token"), "{said}");
    server.administer(&["certificate", "rotate-ca"]);
    let newer = server.back_up();
    server.kill();
    server.launch().await;
    let rotated = server.read("server/tls/server-ca.crt");

    server.kill();
    restored(&server, &[&older, "--token=old-token"]);
    server.launch().await;
    assert_eq!(server.read("server/tls/server-ca.crt"), rotated);
    let latest = server.back_up();

    server.lose();
    for snapshot in [&newer, &latest] {
        assert!(refused(&server, &[snapshot, "--token=old-token"]).contains("does not decrypt"));
    }
    restored(&server, &[&newer, "--token=new-token"]);
    server.launch().await;
    assert_eq!(server.read("server/tls/server-ca.crt"), rotated);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_does_not_start_until_a_restore_that_was_cut_off_is_repeated() {
    let mut server = Server::start_with(&["--token=open-sesame"]).await;
    write(&server, "a", "kept").await;
    let snapshot = server.back_up();
    let kubeconfig = server.lose();

    // A directory in place of this file fails the restore near its end.
    let obstacle = server.path("server/db/single");
    skiff_base::fs::private_dir(&obstacle).expect("a directory");
    refused(&server, &[&snapshot, "--token=open-sesame"]);
    std::fs::remove_dir(&obstacle).expect("a directory");
    assert!(server.fails().contains("run the restore again"));

    restored(&server, &[&snapshot, "--token=open-sesame"]);
    server.launch().await;
    assert!(reads_secret(kubeconfig).await);
}
