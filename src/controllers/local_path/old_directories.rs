//! Ends the day for which a node keeps the directory that a move or a restore has replaced.
//!
//! The node counts the time, but only the leader knows whether the directory is needed again: a volume may name it, as
//! after the restore of a snapshot, or the directory that replaced it may be lost.

use std::path::Path;

use super::placement::node_of;
use super::{Failure, Provisioner, reclaim};
use skiff_client::identity::Identity;
use skiff_client::volumes::Volume;
use skiff_client::volumes::local::{is_provisioned, named_node, path_of};
use skiff_client::volumes::mirror::{Action, OldDirectory, Replacement};
use skiff_client::volumes::relocation::expiring_directories;
use skiff_client::{Change, Snapshot};
use skiff_object::kind::NODE;
use skiff_object::view::{Node, PersistentVolume};
use skiff_object::{Key, ObjectRef};

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// The directory stays for good.
    Keep,
    Wait,
    /// Depends on whether the volume's present directory exists.
    Ask {
        node: String,
        path: String,
    },
    /// The volume was deleted.
    Expire,
}

impl Provisioner {
    /// Returns the paths of those that stay for now.
    pub(super) async fn settle_old_directories(&self, node: &str) -> Result<Vec<String>, Failure> {
        let listed: Option<Vec<OldDirectory>> = self.ask_mirror(node, "", Action::ListOld).await?;

        let mut staying = Vec::new();
        for old in listed.into_iter().flatten() {
            let is_replaced = match verdict(&self.cache.snapshot(), node, &old) {
                Verdict::Keep => Some(false),
                Verdict::Wait => None,
                Verdict::Ask { node, path } => self.has_replacement(&node, &path, &old.replacement).await,
                Verdict::Expire => Some(true),
            };
            let action = match is_replaced {
                Some(false) => Action::KeepOld,
                Some(true) if old.seconds_left == 0 => Action::EraseOld,
                _ => {
                    staying.push(old.plain_path());
                    continue;
                }
            };

            // One that cannot be erased does not hold up the others.
            let is_erasure = matches!(action, Action::EraseOld);
            match self.ask_mirror::<()>(node, &old.path, action).await {
                Err(status) if is_erasure => {
                    tracing::warn!(
                        node,
                        path = old.plain_path(),
                        %status,
                        "cannot erase an old directory; retrying hourly"
                    );
                    staying.push(old.plain_path());
                }
                result => result.map(drop)?,
            }
        }
        Ok(staying)
    }

    /// Whether the volume's directory at `path` still has its data; `None` if the node does not say.
    async fn has_replacement(&self, node: &str, path: &str, replacement: &Replacement) -> Option<bool> {
        // The volume was moved or restored again, and nothing proves that it still had its data then.
        if path != replacement.path {
            return Some(false);
        }

        // After a loss, a user may have made an empty directory in its place.
        let marked = self.config().mark_base(node, path);
        let found: Option<String> = self.ask_mirror(node, &marked, Action::Identify).await.ok().flatten()?;
        Some(found.as_ref() == Some(&replacement.identity))
    }
}

/// The node of a volume that an administrator has just written, perhaps for an old directory.
pub(super) fn node_to_settle(change: &Change) -> Option<Key> {
    let volume = change.after.as_ref().filter(|_| change.before.is_none()).and_then(Volume::new)?;
    let node = named_node(&volume).filter(|_| !is_provisioned(&volume) && path_of(&volume).is_some())?;
    Some(NODE.key("", &node))
}

/// Whether a node with volumes was deleted or taken out of service, so that their old directories are needed again.
pub(super) fn has_lost_volumes(snap: &Snapshot, node: &Key, change: &Change) -> bool {
    let serves = |state: &Option<ObjectRef>| state.as_ref().is_some_and(|it| !it.view::<Node>().is_out_of_service());
    let is_on_it = |volume: &Volume| named_node(volume).as_deref() == Some(node.name());
    serves(&change.before) && !serves(&change.after) && snap.list::<PersistentVolume>("").iter().any(is_on_it)
}

fn verdict(snap: &Snapshot, node: &str, old: &OldDirectory) -> Verdict {
    let is_in_it = |other: Volume| path_of(&other).is_some_and(|path| Path::new(&path).starts_with(&old.path));
    if reclaim::on_node(snap, node).any(is_in_it) {
        return Verdict::Keep;
    }

    let Some(volume) = snap.find::<PersistentVolume>("", &old.volume) else {
        // Nobody has deleted a volume that is newer than the snapshot from which this cluster was restored.
        return match Identity::of(snap) {
            Some(identity) if identity.incarnation() == old.replacement.incarnation => Verdict::Expire,
            Some(_) => Verdict::Keep,
            None => Verdict::Wait,
        };
    };
    if reclaim::is_unwanted(snap, &volume) {
        return Verdict::Expire;
    }

    let place = format!("{node}:{}", old.plain_path());
    if expiring_directories(volume.meta()).is_some_and(|expiring| !expiring.contains(&place)) {
        return Verdict::Keep;
    }

    let current = snap.find::<Node>("", &node_of(snap, &volume)).filter(|node| !node.is_out_of_service());
    match current.zip(path_of(&volume)) {
        Some((node, path)) if node.is_ready() => Verdict::Ask { node: node.name().into(), path },
        Some(_) => Verdict::Wait,
        None => Verdict::Keep,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOVED: &str = concat!(
        "pv db spec.local.path=/srv/new ",
        r#"spec.nodeAffinity.required.nodeSelectorTerms=[{"matchExpressions":[{"key":"two","operator":"Exists"}]}]"#,
    );

    fn check(objects: &str) -> Verdict {
        let old = OldDirectory {
            path: "/srv/./old".into(),
            volume: "db".into(),
            replacement: Replacement { incarnation: "first".into(), ..Replacement::default() },
            bytes: 1,
            seconds_left: 0,
        };
        verdict(&crate::testing::snapshot(&format!("node n1 ready\n{objects}")), "n1", &old)
    }

    #[test]
    fn a_missing_volume_was_deleted_only_if_this_incarnation_has_known_it() {
        assert_eq!(check("ns kube-system metadata.uid=first"), Verdict::Expire);
        assert_eq!(check("ns kube-system metadata.uid=second"), Verdict::Keep);
        assert_eq!(check(""), Verdict::Wait);
    }

    #[test]
    fn an_old_directory_is_kept_if_a_volume_names_it() {
        assert_eq!(check("pv db spec.local.path=/srv/old"), Verdict::Keep);
        assert_eq!(check("pv other spec.local.path=/srv/old/part"), Verdict::Keep);
    }

    #[test]
    fn an_old_directory_is_erased_only_if_a_node_vouches_for_the_new_one() {
        let ask = Verdict::Ask { node: "n2".into(), path: "/srv/new".into() };
        assert_eq!(check(&format!("{MOVED}\nnode n2 labels=two ready")), ask);
        assert_eq!(check(&format!("{MOVED}\nnode n2 labels=two")), Verdict::Wait);
        assert_eq!(check(MOVED), Verdict::Keep);
    }

    #[test]
    fn after_a_loss_only_later_old_directories_expire() {
        let with = |places: &str| {
            let annotations = format!(r#"{{"volume.skiff.io/expiring-directories":"[{places}]"}}"#);
            check(&format!("{MOVED} metadata.annotations={annotations}\nnode n2 labels=two"))
        };
        assert_eq!(with(""), Verdict::Keep);
        assert_eq!(with("damaged"), Verdict::Keep);
        assert_eq!(with(r#"\"n1:/srv/old\""#), Verdict::Wait);
    }
}
