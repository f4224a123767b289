//! Keys on a full disk.

use super::kms::testing::TestPlugin;
use super::tests::config;
use super::*;
use skiff_base::test_mounts::{tmpfs, with_own_mounts};

#[test]
fn a_server_with_a_full_disk_starts_with_its_newest_key_after_the_kms_plugin_has_rotated() {
    with_own_mounts(|root| {
        tmpfs(root, "size=64k");
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let plugin = TestPlugin::start();
            let start_with = async |key_id: &str| {
                plugin.change(|answers| answers.key_id = key_id.into());
                let ring = Keyring::open(root.join("keys.json")).unwrap();
                ring.configure(config(&plugin.provider), 1, false).await.unwrap();
                ring
            };
            let key = |ring: &Keyring| ring.view().resources[0].key.clone();
            let first = start_with("1").await;
            let second = start_with("2").await;
            assert_ne!(key(&first), key(&second));

            std::fs::write(root.join("filler"), vec![1; 64 << 10]).unwrap_err();
            let third = start_with("3").await;
            assert_eq!(key(&third), key(&second));
            let sealed = third.seal().seal("configmaps", b"a", b"").unwrap();

            std::fs::remove_file(root.join("filler")).unwrap();
            third.look_after_plugins(2).await;
            assert_ne!(key(&third), key(&second));
            assert_eq!(start_with("3").await.seal().open(&sealed, b"").unwrap(), b"a");
        });
    });
}
