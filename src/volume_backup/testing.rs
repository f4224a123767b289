//! Objects for this crate's tests.

use crate::record::Record;
use skiff_client::identity::{INCARNATIONS, Identity};
use skiff_client::volumes::backups::{RepositoryId, VOLUME_BACKUP};
use skiff_object::kind::NAMESPACE;
use skiff_object::tree::json;
use skiff_object::{Key, Object, ObjectRef, Revision, Timestamp, Tree, TreePath};

pub const REPOSITORY: &str = "c1/shop/data_u1";

pub fn repository() -> RepositoryId {
    REPOSITORY.to_owned().try_into().unwrap()
}

pub fn hour(hours: i64) -> Timestamp {
    Timestamp::from_secs(hours * 3600)
}

pub fn snapshot_id(digit: char) -> String {
    digit.to_string().repeat(64)
}

pub fn object(key: Key, mut tree: Tree) -> ObjectRef {
    tree.set("metadata.name", key.name());
    tree.set("metadata.namespace", key.namespace());
    Object::new(key, Revision(7), tree.to_string().into())
}

pub fn kube_system() -> ObjectRef {
    object(NAMESPACE.key("", "kube-system"), json!({"metadata": {"uid": "c1"}}))
}

/// The identity of the cluster `c1` after the restores that the text lists.
pub fn identity(restores: &str) -> Identity {
    let tree = json!({"metadata": {"uid": "c1", "annotations": {INCARNATIONS: restores}}});
    Identity::read(object(Identity::key(), tree).meta())
}

/// A backup of the claim `data` in the namespace `shop`, whose UID is `uid-NAME`.
pub fn record(name: &str, status: Tree) -> Record {
    let uid = format!("uid-{name}");
    let tree = json!({"metadata": {"uid": uid}, "spec": {"claimName": "data"}, "status": status});
    Record::read(&object(VOLUME_BACKUP.key("shop", name), tree)).unwrap()
}

pub fn completed(name: &str, digit: char) -> Record {
    record(name, json!({"phase": "Completed", "repository": REPOSITORY, "snapshotId": snapshot_id(digit)}))
}
