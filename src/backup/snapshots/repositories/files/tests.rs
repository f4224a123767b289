//! Damaged files of a repository in a directory.

use std::path::PathBuf;

use super::*;
use crate::repositories::tests::Site;

const CONFIG_TEXT: &str = "a config with more than a nonce and a MAC";

fn id() -> RepositoryId {
    "c1/shop/db_u1".to_owned().try_into().unwrap()
}

fn folder(site: &Site) -> PathBuf {
    site.dir.path().join("volumes/c1/shop/db_u1")
}

/// Stores `content` under the name that `original` would have.
async fn store(files: &Files<'_>, folder: Folder, original: &str, content: &str) -> File {
    files.list(folder).await.unwrap();
    let file = File { folder, name: sha256_of(original.as_bytes()), bytes: 0, stamp: 0 };
    files.put(&file.path(), content.into()).await.unwrap();
    file
}

#[tokio::test]
async fn a_file_that_does_not_match_its_name_is_kept_aside_until_it_is_erased() {
    let (site, id) = (Site::new(), id());
    let server = site.server();
    let files = Files::of(&server, &id);
    let sound = store(&files, Folder::Data, "a", "a").await;
    let damaged = store(&files, Folder::Snapshots, "b", "B").await;
    assert!(!files.is_damaged(&sound).await.unwrap());
    assert!(files.is_damaged(&damaged).await.unwrap());

    files.set_aside(&damaged).await.unwrap();
    assert!(!files.is_damaged(&damaged).await.unwrap());
    assert_eq!(files.content().await.unwrap().len(), 1);

    std::fs::write(folder(&site).join("damaged/1-my-notes"), "").unwrap();
    files.set_aside(&store(&files, Folder::Keys, "key", "kez").await).await.unwrap();
    let aside = files.list_aside().await.unwrap();
    assert!(matches!(aside[..], [Aside { is_snapshot: true, .. }]));
    files.erase_aside(&aside[0]).await.unwrap();
    assert_eq!(std::fs::read_dir(folder(&site).join("damaged")).unwrap().count(), 2);
}

#[tokio::test]
async fn the_spare_restores_the_keys_and_only_their_own_config() {
    let (site, id) = (Site::new(), id());
    let server = site.server();
    let files = Files::of(&server, &id);
    let key = store(&files, Folder::Keys, "key", "key").await;
    files.put(CONFIG, CONFIG_TEXT.into()).await.unwrap();
    files.save_spare(&files.entrance().await.unwrap()).await.unwrap();

    store(&files, Folder::Keys, "key", "kez").await;
    files.put(CONFIG, "x".into()).await.unwrap();
    let broken = files.entrance().await.unwrap();
    assert!(!broken.has_key() && !broken.has_config() && broken.damaged_keys.len() == 1);
    files.save_spare(&broken).await.unwrap();

    files.restore_keys(&broken.spare.unwrap()).await.unwrap();
    assert!(files.restore_config(&files.entrance().await.unwrap()).await.unwrap());
    assert!(files.entrance().await.unwrap().is_as_spared());

    // Somebody has made a new repository in the folder.
    std::fs::remove_file(folder(&site).join(key.path())).unwrap();
    store(&files, Folder::Keys, "other", "other").await;
    files.put(CONFIG, "y".into()).await.unwrap();
    assert!(!files.restore_config(&files.entrance().await.unwrap()).await.unwrap());
}

#[tokio::test]
async fn a_repository_that_is_given_up_keeps_its_files() {
    let (site, id) = (Site::new(), id());
    let server = site.server();
    let files = Files::of(&server, &id);
    let pack = store(&files, Folder::Data, "a", "a").await;

    files.give_up().await.unwrap();
    assert!(files.content().await.unwrap().is_empty());
    assert!(folder(&site).join("lost").join(pack.path()).is_file());
}

#[test]
fn only_an_error_of_the_medium_is_a_bad_block() {
    let error = |source: io::Error| Error::File { path: PathBuf::new(), source };
    let in_chunk = |errno: Errno| io::Error::other(error(errno.into()));
    assert!(is_bad_block(&read_error(in_chunk(Errno::IO))));
    assert!(is_bad_block(&error(in_chunk(Errno::BADMSG))));
    assert!(!is_bad_block(&read_error(in_chunk(Errno::STALE))));
    assert!(!is_bad_block(&read_error(Errno::IO.into())));
}
