//! Encryption at rest: no file contains plaintext Secrets, even after key rotations and crashes.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::{Api, PostParams};
use serde_json::json;
use sha2::{Digest, Sha384};

use crate::server::Server;

/// A value that LZ4 cannot shorten. The log and snapshots are compressed, which hides words from a search.
pub fn value_of(label: &str) -> String {
    BASE64.encode(Sha384::digest(label))
}

/// The files under `dir` that contain a part of the value of `label`, as text or in base64. Parts, because LZ4 still
/// replaces four characters that occurred before by chance.
pub fn found(dir: &Path, label: &str) -> Vec<PathBuf> {
    const PART: usize = 12;
    let texts = [value_of(label), BASE64.encode(value_of(label))];
    let parts: Vec<&str> = texts.iter().flat_map(|text| (0..5).map(|n| &text[n * PART..][..PART])).collect();
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a directory").flatten() {
        if entry.path().is_dir() {
            files.extend(found(&entry.path(), label));
        } else if let Ok(bytes) = std::fs::read(entry.path()) {
            let content = String::from_utf8_lossy(&bytes);
            files.extend(parts.iter().any(|part| content.contains(part)).then(|| entry.path()));
        }
    }
    files
}

/// Creates a Secret with the value of `label`, and a ConfigMap with that of "public".
pub async fn write(server: &Server, name: &str, label: &str) {
    let client = server.admin().await;
    let of = |kind: &str, field: &str, label: &str| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, field: {"value": value_of(label)}});
    let object = serde_json::from_value(of("Secret", "stringData", label)).expect("a Secret");
    is_there(Api::<Secret>::default_namespaced(client.clone()).create(&PostParams::default(), &object).await);
    let object = serde_json::from_value(of("ConfigMap", "data", "public")).expect("a ConfigMap");
    is_there(Api::<ConfigMap>::default_namespaced(client).create(&PostParams::default(), &object).await);
}

/// Accepts AlreadyExists: the client retries during leader changes, and the first attempt may have succeeded.
fn is_there<T>(created: Result<T, kube::Error>) {
    match created {
        Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => (),
        created => drop(created.expect("a write")),
    }
}

pub async fn read(server: &Server, name: &str) -> String {
    let secret = Api::<Secret>::default_namespaced(server.admin().await).get(name).await.expect("a Secret");
    let value = secret.data.and_then(|data| data.get("value").cloned()).expect("a value");
    String::from_utf8(value.0).expect("text")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secrets_survive_key_rotation_and_are_never_stored_in_plaintext() {
    let mut server = Server::start_with(&["--secrets-encryption"]).await;
    let secret = "correct horse battery staple";
    write(&server, "a", secret).await;
    server.administer(&["snapshot", "save"]);
    assert_eq!(found(&server.data(), secret), Vec::<PathBuf>::new());
    assert!(!found(&server.data(), "public").is_empty(), "other resources are not encrypted");

    // Kill the server during key rotation and re-encryption.
    for wait_ms in [0, 3, 30, 200] {
        server.administer(&["secrets-encrypt", "rotate"]);
        let asking = server.ask_aside(&["secrets-encrypt", "reencrypt"]);
        tokio::time::sleep(std::time::Duration::from_millis(wait_ms)).await;
        server.kill();
        let _ = asking.join();
        server.launch().await;
        assert_eq!(read(&server, "a").await, value_of(secret), "killed after {wait_ms} ms");
    }
    server.administer(&["secrets-encrypt", "reencrypt"]);
    assert_eq!(found(&server.data(), secret), Vec::<PathBuf>::new());
    let status = server.administer(&["secrets-encrypt", "status"]);
    assert!(status.contains("it: Enabled") && status.matches("  key skiff:").count() == 5, "{status}");

    // Without its keys, the server fails to start, names the missing file and loses no data.
    server.kill();
    let (keys, away) = (server.path("server/encryption-keys.json"), server.path("server/away"));
    std::fs::rename(&keys, &away).expect("keys");
    let said = server.fails();
    assert!(said.contains("restore ") && said.contains("encrypted with key \"skiff:"), "{said}");
    std::fs::rename(&away, &keys).expect("keys");
    server.launch().await;
    assert_eq!(read(&server, "a").await, value_of(secret));

    // The earlier snapshot opens with the keys. Without them, the error names the missing key.
    let folder = server.data().join("server/snapshots");
    let file = std::fs::read_dir(&folder).expect("snapshots").flatten().next().expect("one").path();
    let file = file.to_str().expect("text").to_owned();
    let elsewhere = tempfile::tempdir().expect("a directory");
    let there = format!("--data-dir={}", elsewhere.path().join("data").display());
    let keys = format!("--encryption-keys={}", server.data().join("server/encryption-keys.json").display());
    let (opened, said) = Server::skiff(&["snapshot", "restore", &file, &there]);
    assert!(!opened && said.contains("encrypted with key \"skiff:"), "{said}");
    let (opened, said) = Server::skiff(&["snapshot", "verify", &file, &there, &keys]);
    assert!(opened && said.contains("is valid"), "{said}");
    let (opened, said) = Server::skiff(&["snapshot", "get", &file, "secrets/default/a", &there, &keys]);
    assert!(opened && said.contains(&BASE64.encode(value_of(secret))), "{said}");
    let (restored, said) = Server::skiff(&["snapshot", "restore", &file, &there, &keys, "--other-cluster"]);
    assert!(restored, "{said}");
    assert_eq!(found(elsewhere.path(), secret), Vec::<PathBuf>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reencryption_removes_plaintext_without_affecting_clients() {
    let mut server = Server::start().await;
    let secret = "in the open at first";
    write(&server, "a", secret).await;
    assert!(!found(&server.data(), secret).is_empty());
    let (kubeconfig, before) =
        (server.data().with_file_name("kubeconfig"), server.administer(&["secrets-encrypt", "status"]));
    assert!(before.contains("it: Disabled") && kubeconfig.exists(), "{before}");
    server.administer(&["secrets-encrypt", "enable"]);
    write(&server, "b", "never in the open").await;
    assert_eq!(found(&server.data(), "never in the open"), Vec::<PathBuf>::new());

    // Rotate and re-encrypt during concurrent writes.
    let (rotating, writing) = (server.ask_aside(&["secrets-encrypt", "rotate"]), 30);
    for n in 0..writing {
        write(&server, &format!("w{n}"), "written meanwhile").await;
        if n == writing / 2 {
            server.administer(&["secrets-encrypt", "reencrypt"]);
        }
    }
    assert!(rotating.join().expect("the thread finishes").0);
    server.administer(&["secrets-encrypt", "reencrypt"]);
    assert_eq!(found(&server.data(), "written meanwhile"), Vec::<PathBuf>::new());
    assert_eq!(found(&server.data(), secret), Vec::<PathBuf>::new());
    assert_eq!(read(&server, "a").await, value_of(secret));
    server.kill();
    server.launch().await;
    assert_eq!(read(&server, "a").await, value_of(secret));
    assert_eq!(read(&server, "b").await, value_of("never in the open"));
    for n in 0..writing {
        assert_eq!(read(&server, &format!("w{n}")).await, value_of("written meanwhile"));
    }

    server.administer(&["secrets-encrypt", "disable"]);
    server.administer(&["secrets-encrypt", "reencrypt"]);
    assert!(!found(&server.data(), secret).is_empty(), "Secrets are in plaintext again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_servers_share_keys_and_encrypt_their_data() {
    let first = Server::with("it", &["--secrets-encryption".to_owned()]).await;
    let secret = "known to both of them";
    write(&first, "a", secret).await;
    let other = first.joined_by("other").await;
    assert_eq!(read(&other, "a").await, value_of(secret));
    assert_eq!(found(&other.data(), secret), Vec::<PathBuf>::new());
    other.administer(&["secrets-encrypt", "rotate"]);
    let said = other.administer(&["secrets-encrypt", "reencrypt"]);
    assert!(!said.contains("not reachable"), "{said}");
    let status = first.administer(&["secrets-encrypt", "status"]);
    assert!(status.contains("it: Enabled") && status.contains("other: Enabled"), "{status}");
    assert_eq!(status.matches("  key skiff:").count(), 4, "two keys on each: {status}");
    for server in [&first, &other] {
        assert_eq!(found(&server.data(), secret), Vec::<PathBuf>::new());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_witness_encrypts_its_log() {
    let first = Server::with("it", &[]).await;
    let witness = first.witnessed_by("witness").await;
    let secret = "seen by a witness";
    let deadline = Instant::now() + Duration::from_secs(60);
    // The witness does not log entries older than the snapshot with which it joins.
    let mut written = 0;
    while found(&witness.data(), secret).is_empty() {
        write(&first, &format!("a{written}"), secret).await;
        written += 1;
        assert!(Instant::now() < deadline, "timed out waiting for the witness to log the Secret");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    first.administer(&["secrets-encrypt", "enable"]);
    first.administer(&["secrets-encrypt", "reencrypt"]);
    assert_eq!(found(&witness.data(), secret), Vec::<PathBuf>::new());
    write(&first, "b", "not seen by anybody").await;
    let status = first.administer(&["secrets-encrypt", "status"]);
    assert!(status.contains("witness: Enabled"), "{status}");
    assert_eq!(found(&witness.data(), "not seen by anybody"), Vec::<PathBuf>::new());
}
