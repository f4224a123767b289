//! Changes of keys and rules. Existing data can always be decrypted.

use super::kms::testing::{Answers, TestPlugin};
use super::*;

pub(super) fn config(provider: &str) -> Option<Config> {
    let text = format!(
        "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources:\n- resources: [configmaps]\n  providers: [{provider}]\n"
    );
    Some(Config::parse(&text).unwrap())
}

#[test]
fn data_is_readable_after_key_changes_and_restarts() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("keys.json");
    let ring = Keyring::open(file.clone()).unwrap();
    assert!(!ring.seal().covers("secrets") && !file.exists(), "encryption is off by default");
    ring.begin(1).unwrap();
    let mut sealed = Vec::new();
    let mut seal_one = |ring: &Arc<Keyring>| {
        let one = ring.seal().seal("secrets", b"hunter2", b"here").unwrap();
        sealed.push(one);
        sealed.clone()
    };
    seal_one(&ring);
    let first = ring.seal().generation();
    ring.rotate(2).unwrap();
    assert_ne!(ring.seal().generation(), first);
    seal_one(&ring);
    let frozen = ring.seal().now();
    ring.disable().unwrap();
    assert!(frozen.covers("secrets") && !ring.seal().covers("secrets"));
    assert!(matches!(ring.rotate(3), Err(EncryptionError::Disabled)));
    ring.enable(4).unwrap();
    let all = seal_one(&ring);
    ring.begin(5).unwrap();
    let again = Keyring::open(file).unwrap();
    assert_eq!(again.seal().generation(), ring.seal().generation());
    for one in &all {
        assert_eq!(again.seal().open(one, b"here").unwrap(), b"hunter2");
    }
    let stranger = Keyring::open(folder.path().join("other.json")).unwrap();
    let error = stranger.seal().open(&all[0], b"here").unwrap_err().to_string();
    assert!(error.contains("\"skiff:1-"), "{error}");
    assert!(stranger.adopt(&again.text()).unwrap() && !stranger.adopt(&again.text()).unwrap());
    assert_eq!(stranger.seal().open(&all[1], b"here").unwrap(), b"hunter2");
}

#[tokio::test]
async fn an_encryption_config_replaces_built_in_keys() {
    let folder = tempfile::tempdir().unwrap();
    let ring = Keyring::open(folder.path().join("keys.json")).unwrap();
    ring.begin(1).unwrap();
    let old = ring.seal().seal("secrets", b"a", b"").unwrap();
    ring.configure(
        config("{secretbox: {keys: [{name: k, secret: BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=}]}}"),
        1,
        false,
    )
    .await
    .unwrap();
    assert!(ring.seal().covers("configmaps") && !ring.seal().covers("secrets"));
    assert!(matches!(ring.rotate(2), Err(EncryptionError::Configured)));
    let new = ring.seal().seal("configmaps", b"b", b"").unwrap();
    ring.configure(config("{identity: {}}"), 2, false).await.unwrap();
    assert_eq!(ring.seal().generation(), 0);
    assert_eq!(
        (ring.seal().open(&old, b"").unwrap(), ring.seal().open(&new, b"").unwrap()),
        (b"a".to_vec(), b"b".to_vec())
    );
}

#[tokio::test]
async fn an_unreachable_kms_plugin_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let ring = Keyring::open(folder.path().join("keys.json")).unwrap();
    ring.begin(1).unwrap();
    let plugin = "{kms: {apiVersion: v2, name: vault, endpoint: 'unix:///nowhere/kms.sock', timeout: 200ms}}";
    let error = ring.configure(config(plugin), 1, false).await.unwrap_err().to_string();
    assert!(error.contains("\"vault\" at /nowhere/kms.sock does not respond"), "{error}");
    assert!(ring.seal().covers("secrets"), "the previous configuration still applies");
}

#[tokio::test]
async fn a_reload_does_not_replace_the_secret_of_a_key() {
    let folder = tempfile::tempdir().unwrap();
    let ring = Keyring::open(folder.path().join("keys.json")).unwrap();
    let with_secret = |secret: &str| config(&format!("{{aesgcm: {{keys: [{{name: k, secret: {secret}}}]}}}}"));
    ring.configure(with_secret("MDEyMzQ1Njc4OWFiY2RlZg=="), 1, false).await.unwrap();
    let sealed = ring.seal().seal("configmaps", b"a", b"").unwrap();

    let replaced = ring.configure(with_secret("MTEyMzQ1Njc4OWFiY2RlZg=="), 2, false).await;
    assert!(matches!(replaced, Err(EncryptionError::KeyReplaced(_))));
    assert_eq!(ring.seal().open(&sealed, b"").unwrap(), b"a");
}

#[tokio::test]
async fn the_name_of_a_removed_key_can_be_used_again() {
    let folder = tempfile::tempdir().unwrap();
    let ring = Keyring::open(folder.path().join("keys.json")).unwrap();

    for (name, secret) in
        [("a", "MDEyMzQ1Njc4OWFiY2RlZg=="), ("b", "MTEyMzQ1Njc4OWFiY2RlZg=="), ("a", "MjEyMzQ1Njc4OWFiY2RlZg==")]
    {
        let provider = format!("{{aesgcm: {{keys: [{{name: {name}, secret: {secret}}}]}}}}");
        ring.configure(config(&provider), 1, false).await.unwrap();
    }
}

#[tokio::test]
async fn no_key_is_stored_or_used_that_a_kms_plugin_has_wrapped_wrongly() {
    type Fault = fn(&mut Answers);
    let faults: [(Fault, &str); 7] = [
        (|answers| answers.version = "v1beta1", "version \"v1beta1\", expected v2"),
        (|answers| answers.key_id.clear(), "a key ID of 0 bytes"),
        (|answers| answers.key_id = "k".repeat(1025), "a key ID of 1025 bytes"),
        (|answers| answers.ciphertext = Some(Vec::new()), "a ciphertext of 0 bytes"),
        (|answers| answers.ciphertext = Some(vec![7; 1025]), "a ciphertext of 1025 bytes"),
        (|answers| answers.annotation_bytes = 32 << 10, "annotations of 32769 bytes"),
        (|answers| answers.ciphertext = Some(vec![7; 32]), "it cannot decrypt what it encrypted"),
    ];
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("keys.json");
    let ring = Keyring::open(file.clone()).unwrap();

    for (fault, why) in faults {
        let plugin = TestPlugin::start();
        plugin.change(fault);
        let error = ring.configure(config(&plugin.provider), 1, false).await.unwrap_err().to_string();
        assert!(error.starts_with(&format!("KMS plugin \"vault\" returned an invalid response: {why}")), "{error}");
        assert!(!file.exists() && !ring.seal().covers("configmaps"), "{why}");
    }

    ring.configure(config(&TestPlugin::start().provider), 1, false).await.unwrap();
    assert!(file.exists() && ring.seal().covers("configmaps"));
}

#[test]
fn a_copy_of_a_copy_of_the_rules_keeps_their_key() {
    let folder = tempfile::tempdir().unwrap();
    let ring = Keyring::open(folder.path().join("keys.json")).unwrap();
    ring.begin(1).unwrap();
    let key = |seal: SealRef| skiff_base::seal::key_of(&seal.seal("secrets", b"a", b"").unwrap());
    let copy = ring.seal().now();
    let first = key(ring.seal());

    ring.rotate(2).unwrap();
    assert_ne!(key(ring.seal()), first);
    assert_eq!(key(copy.now()), first);
}

#[test]
fn a_printed_configuration_is_the_same_for_any_secret() {
    let printed = |secret: &str| {
        format!("{:?}", config(&format!("{{aesgcm: {{keys: [{{name: spring, secret: {secret}}}]}}}}")).unwrap())
    };
    let first = printed("MDEyMzQ1Njc4OWFiY2RlZg==");
    assert!(first.contains("configmaps") && first.contains("spring"), "{first}");
    assert_eq!(first, printed("MTEyMzQ1Njc4OWFiY2RlZg=="));
}
