//! Releases the directories that moves and restores have replaced, so that their nodes may erase them.
//!
//! The node counts the day and watches its disk, but only the leader knows whether a directory is needed again: a volume
//! may name it, as after the restore of a snapshot, or the directory that replaced it may be lost. A release lasts only
//! half a minute, so the leader keeps looking at a node for as long as the node has old directories.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::{Provisioner, reclaim};
use skiff_base::backoff::Backoff;
use skiff_base::work_queue::WorkQueue;
use skiff_client::identity::Identity;
use skiff_client::volumes::Volume;
use skiff_client::volumes::local::path_of;
use skiff_client::{Change, Snapshot};
use skiff_object::kind::{NODE, PERSISTENT_VOLUME};
use skiff_object::view::{Node, PersistentVolume};
use skiff_object::{Key, Status, TreePath};
use skiff_volume_api::mirror::{Action, ERASED, OldDirectory, Replacement};
use skiff_volume_api::relocation::{expiring_directories, records};
use skiff_volume_api::replicated::{ReplicatedVolume, name_in};

/// While a node has old directories, and while it has none.
const PERIOD: Duration = Duration::from_secs(5);
const IDLE_PERIOD: Duration = Duration::from_secs(3600);
/// For a node that does not answer, and is not known to have old directories.
const RETRY: Backoff = Backoff::new(PERIOD, Duration::from_secs(300));
const PARALLEL_NODES_MAX: usize = 16;

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// The directory stays for good.
    Keep,
    Wait,
    /// Depends on whether the directory that has replaced it exists.
    Ask,
    /// The volume was deleted. That is an order to erase its old directories only if it had not lost its data before.
    AskAfterDeletion,
}

impl Verdict {
    /// Whether the directory that has replaced the old one is accounted for, given what its node has `found` at its path.
    fn is_met_by(&self, found: Option<&str>, replacement: &Replacement) -> bool {
        let Some(found) = found else { return false };
        // A cluster that was restored may have the volume again, and then needs its old directory.
        let erased = found.strip_prefix(ERASED).filter(|_| *self == Self::AskAfterDeletion);
        // After a loss, a user may have made an empty directory in its place.
        erased.unwrap_or(found) == replacement.identity
    }
}

/// The result of one look at a node.
struct Look {
    finding: Finding,
    /// The paths that could not be erased, with the causes.
    failures: Vec<(String, String)>,
}

/// What the leader knows of a node's old directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finding {
    Present,
    Absent,
    /// The node has not answered this many times in a row.
    Unanswered(u32),
}

impl Finding {
    /// Combines this finding with that of the next look.
    fn then(self, next: Self) -> Self {
        match (self, next) {
            // Its disk may be short, so the release must follow soon after the node answers again.
            (Self::Present, Self::Unanswered(_)) => Self::Present,
            (Self::Unanswered(before), Self::Unanswered(more)) => Self::Unanswered(before.saturating_add(more)),
            _ => next,
        }
    }

    fn next_look_in(self) -> Duration {
        match self {
            Self::Present => PERIOD,
            Self::Absent => IDLE_PERIOD,
            Self::Unanswered(times) => RETRY.delay(times),
        }
    }
}

impl Provisioner {
    pub(super) async fn settle_old_directories(self: Arc<Self>) -> Result<(), !> {
        self.cache.synced().await;
        let mut changes = self.cache.subscribe(&[&NODE, &PERSISTENT_VOLUME]);
        let mut queue = WorkQueue::default();
        let mut running = FuturesUnordered::new();
        let mut logged = HashSet::new();
        let mut findings: HashMap<Key, Finding> = HashMap::new();
        loop {
            let now = self.cache.elapsed();
            while running.len() < PARALLEL_NODES_MAX {
                let Some(node) = queue.pop(now) else { break };
                running.push(self.look_at(node));
            }

            let timer = queue.next_timer().filter(|_| running.len() < PARALLEL_NODES_MAX);
            tokio::select! {
                changes = changes.next() => {
                    for (key, change) in changes.iter() {
                        for node in nodes_to_look_at(key, change) {
                            // A move names the node. Otherwise the backoff begins anew, since a tunnel may follow the readiness.
                            let has_directories = *key != node || findings.get(&node) == Some(&Finding::Present);
                            findings.insert(node.clone(), if has_directories { Finding::Present } else { Finding::Absent });
                            queue.add(node);
                        }
                    }
                }
                Some((node, look)) = running.next() => {
                    queue.done(&node);
                    let before = findings.remove(&node).unwrap_or(Finding::Absent);
                    // A node that is not ready is queued again when it becomes ready.
                    let Some(look) = look else {
                        if before == Finding::Present && self.cache.snapshot().object(&node).is_some() {
                            findings.insert(node, before);
                        }
                        continue;
                    };
                    for (path, why) in look.failures {
                        if logged.insert((node.clone(), path.clone())) {
                            tracing::warn!(node = node.name(), path, why, "cannot erase an old directory; retrying");
                        }
                    }
                    let finding = before.then(look.finding);
                    findings.insert(node.clone(), finding);
                    queue.add_at(node, self.cache.elapsed() + finding.next_look_in());
                }
                () = tokio::time::sleep(timer.map_or(IDLE_PERIOD, |at| at.saturating_sub(now))) => (),
            }
        }
    }

    pub(super) async fn old_directories(&self, node: &str) -> Result<Vec<OldDirectory>, Status> {
        self.ask_mirror(node, "", Action::ListOld).await
    }

    /// Returns no look at a node that is not ready.
    async fn look_at(&self, node: Key) -> (Key, Option<Look>) {
        if !self.cache.snapshot().get::<Node>(&node).is_some_and(|node| node.is_ready()) {
            return (node, None);
        }
        let Ok(listed) = self.old_directories(node.name()).await else {
            return (node, Some(Look { finding: Finding::Unanswered(1), failures: Vec::new() }));
        };

        let finding = if listed.is_empty() { Finding::Absent } else { Finding::Present };
        let mut look = Look { finding, failures: Vec::new() };
        // The oldest comes first, and so goes first from a disk that is short.
        for old in listed {
            let Some(action) = self.action_for(node.name(), &old).await else { continue };
            let is_release = matches!(action, Action::ReleaseOld);
            match self.ask_mirror::<()>(node.name(), &old.path, action).await {
                Err(status) if is_release && status.code() == super::REFUSED => {
                    look.failures.push((old.plain_path(), status.message));
                }
                // Without an answer the release runs out, and the next look tries again.
                _ => (),
            }
        }
        (node, Some(look))
    }

    async fn action_for(&self, node: &str, old: &OldDirectory) -> Option<Action> {
        let snap = self.cache.snapshot();
        // A replicated directory is the same on each owner, and is missing there only for the time of a handover.
        let replicated = name_in(old.replacement.path.as_ref()).and_then(|name| ReplicatedVolume::find(&snap, name));
        let mut old = old.clone();
        if let Some(volume) = &replicated {
            old.replacement.node = volume.status.is_served().then(|| volume.status.owner_node.clone())?;
        }

        let verdict = verdict(&snap, node, &old);
        let is_released = match verdict {
            Verdict::Keep => false,
            Verdict::Wait => return None,
            Verdict::Ask | Verdict::AskAfterDeletion => {
                let found = self.identify(&old.replacement).await.filter(|it| it.is_some() || replicated.is_none())?;
                verdict.is_met_by(found.as_deref(), &old.replacement)
            }
        };
        Some(if is_released { Action::ReleaseOld } else { Action::KeepOld })
    }

    /// What is at the path of the new directory, also as the old directory of a later move; `None` if its node does not say.
    async fn identify(&self, replacement: &Replacement) -> Option<Option<String>> {
        self.ask_mirror(&replacement.node, &replacement.path, Action::Identify).await.ok()
    }
}

/// A node gets an old directory just before the record of a move or a restore leaves the volume.
fn nodes_to_look_at(key: &Key, change: &Change) -> Vec<Key> {
    if NODE.is(key.resource()) {
        return super::has_become_ready(change).then(|| key.clone()).into_iter().collect();
    }
    let before = change.before.iter().filter_map(|volume| records(volume.meta()).ok()).flatten();
    let after = change.after.iter().filter_map(|volume| records(volume.meta()).ok()).flatten();
    before.chain(after).map(|record| NODE.key("", &record.source.node)).collect()
}

fn verdict(snap: &Snapshot, node: &str, old: &OldDirectory) -> Verdict {
    let is_in_it = |other: Volume| path_of(&other).is_some_and(|path| Path::new(&path).starts_with(&old.path));
    if reclaim::on_node(snap, node).any(is_in_it) || has_host_path_in(snap, node, &old.path) {
        return Verdict::Keep;
    }

    let volume = snap.find::<PersistentVolume>("", &old.volume);
    let place = format!("{node}:{}", old.plain_path());
    let expiring = volume.as_ref().and_then(|volume| expiring_directories(volume.meta()));
    if expiring.is_some_and(|expiring| !expiring.contains(&place)) {
        return Verdict::Keep;
    }

    let question = match (&volume, Identity::of(snap)) {
        (Some(volume), _) if reclaim::is_unwanted(snap, volume) => Verdict::AskAfterDeletion,
        (Some(_), _) => Verdict::Ask,
        (None, Some(identity)) if identity.incarnation() == old.replacement.incarnation => Verdict::AskAfterDeletion,
        // Nobody has deleted a volume that is newer than the snapshot from which this cluster was restored.
        (None, Some(_)) => return Verdict::Keep,
        (None, None) => return Verdict::Wait,
    };
    match snap.find::<Node>("", &old.replacement.node).filter(|node| !node.is_out_of_service()) {
        Some(node) if node.is_ready() => question,
        Some(_) => Verdict::Wait,
        None => Verdict::Keep,
    }
}

/// The kubelet looks only when it starts a pod, and the directory may not have been an old one then.
fn has_host_path_in(snap: &Snapshot, node: &str, dir: &str) -> bool {
    snap.pods_on_node(node).iter().filter(|pod| !pod.is_terminal()).any(|pod| {
        let tree = pod.object().tree();
        tree.items("spec.volumes").iter().any(|volume| Path::new(volume.text("hostPath.path")).starts_with(dir))
    })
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
            replacement: Replacement { incarnation: "first".into(), node: "n2".into(), ..Replacement::default() },
            bytes: 1,
            seconds_left: 0,
        };
        verdict(&crate::testing::snapshot(&format!("node n1 ready\n{objects}")), "n1", &old)
    }

    #[test]
    fn a_silent_node_is_asked_ever_more_rarely_unless_it_has_old_directories() {
        let pauses = |mut finding: Finding, looks: [Finding; 8]| {
            looks.map(|next| {
                finding = finding.then(next);
                finding.next_look_in().as_secs()
            })
        };
        let mut looks = [Finding::Unanswered(1); 8];
        assert_eq!(pauses(Finding::Absent, looks), [5, 10, 20, 40, 80, 160, 300, 300]);
        assert_eq!(pauses(Finding::Present, looks), [5; 8]);

        (looks[2], looks[5]) = (Finding::Present, Finding::Absent);
        assert_eq!(pauses(Finding::Absent, looks), [5, 10, 5, 5, 5, 3_600, 5, 10]);
    }

    #[test]
    fn a_missing_volume_was_deleted_only_if_this_incarnation_has_known_it() {
        assert_eq!(check("ns kube-system metadata.uid=first\nnode n2 ready"), Verdict::AskAfterDeletion);
        assert_eq!(check("ns kube-system metadata.uid=second\nnode n2 ready"), Verdict::Keep);
        assert_eq!(check(""), Verdict::Wait);
    }

    #[test]
    fn a_deletion_releases_nothing_if_the_volume_was_lost_before() {
        assert_eq!(check("ns kube-system metadata.uid=first"), Verdict::Keep);

        let replacement = Replacement { identity: "7/1".into(), ..Replacement::default() };
        let answers = [Some("7/1"), Some("erased:7/1"), Some("erased:8/2"), None];
        let released = |verdict: Verdict| answers.map(|found| verdict.is_met_by(found, &replacement));
        assert_eq!(released(Verdict::AskAfterDeletion), [true, true, false, false]);
        assert_eq!(released(Verdict::Ask), [true, false, false, false]);
    }

    #[test]
    fn an_old_directory_is_kept_if_a_pod_of_its_node_names_it() {
        let with = |node: &str, path: &str| {
            let volumes = format!(r#"spec.volumes=[{{"hostPath":{{"path":"{path}"}}}}]"#);
            check(&format!("{MOVED}\nnode n2 labels=two ready\npod p node={node} {volumes}"))
        };
        assert_eq!(with("n1", "/srv/old/part"), Verdict::Keep);
        assert_eq!(with("n1", "/"), Verdict::Ask);
        assert_eq!(with("n2", "/srv/old"), Verdict::Ask);
    }

    #[test]
    fn an_old_directory_is_kept_if_a_volume_names_it() {
        assert_eq!(check("pv db spec.local.path=/srv/old"), Verdict::Keep);
        assert_eq!(check("pv other spec.local.path=/srv/old/part"), Verdict::Keep);
    }

    #[test]
    fn an_old_directory_is_erased_only_if_a_node_vouches_for_the_new_one() {
        assert_eq!(check(&format!("{MOVED}\nnode n2 labels=two ready")), Verdict::Ask);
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
