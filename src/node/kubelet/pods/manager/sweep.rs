//! The slow sweep: finds what belongs to no pod, and pods without a worker.
//!
//! It only reads local state until it finds something. It lists the machine before the pods, so that a pod which starts
//! meanwhile is not taken for an orphan. Persistent volumes are outside of all that it looks at, and are only unmounted.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::Pods;
use super::addresses::{AddressError, Suspects};
use crate::context::Context;
use crate::pods::make::container::{log_link_name, with_hook};
use crate::pods::make::names;
use crate::pods::worker::PodUpdate;
use skiff_base::backoff::Backoff;
use skiff_base::service::Scope;
use skiff_client::outage::is_outage;
use skiff_cri::client::{CriError, CriResult};
use skiff_object::kind::POD;
use skiff_object::{Options, Status, StringMap};
use skiff_pod::sources::Wanted;
use skiff_pod::spec::NodePod;

const SWEEP_PERIOD: Duration = Duration::from_secs(60);
/// After a sweep that has left something undone.
const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(30));

#[derive(Debug, thiserror::Error)]
enum SweepError {
    #[error("cannot list what the container runtime has: {0}")]
    Runtime(#[from] CriError),
    #[error("cannot list the pods of this node: {0}")]
    Api(#[from] Status),
    #[error(transparent)]
    Address(#[from] AddressError),
}

impl Pods {
    pub(super) async fn sweep(self: &Arc<Self>) {
        self.static_pods_known().await;
        self.ctx.cache.synced().await;
        let mut suspects = Suspects::default();
        let mut shims = BTreeSet::new();
        let mut unfinished = 0;
        loop {
            let results = [
                self.adopt_orphans().await,
                self.remove_log_links().await,
                self.release_addresses(&mut suspects).await.map_err(SweepError::from),
                self.end_shims(&mut shims).await.map_err(SweepError::from),
            ];
            self.remove_cgroups().await;

            let error = results.into_iter().find_map(Result::err);
            unfinished = if error.is_some() || !suspects.is_empty() || !shims.is_empty() { unfinished + 1 } else { 0 };
            match error {
                Some(SweepError::Api(status)) if is_outage(&status) => (),
                // Once, and not for a restart of the runtime.
                Some(error) if unfinished == 3 => {
                    tracing::warn!(%error, "cannot clean up after old pods; trying again")
                }
                _ => (),
            }

            let pause = if unfinished == 0 { SWEEP_PERIOD } else { RETRY.delay(unfinished) };
            let _ = tokio::time::timeout(pause, self.sweep_due.notified()).await;
            self.resync_due.notify_one();
        }
    }

    /// The pods that have a sandbox or a container, by UID. They have nothing but their names and preStop hooks.
    pub(super) async fn in_runtime(&self) -> CriResult<BTreeMap<String, NodePod>> {
        let sandboxes = self.ctx.cri.sandboxes(&StringMap::new()).await?;
        let containers = self.ctx.cri.containers(&StringMap::new()).await?;
        let labels = sandboxes.iter().map(|one| &one.labels).chain(containers.iter().map(|one| &one.labels));
        let mut pods: BTreeMap<String, NodePod> =
            labels.filter_map(pod_of).map(|pod| (pod.uid().to_owned(), pod)).collect();
        add_hooks(&mut pods, &containers);
        Ok(pods)
    }

    /// UIDs of the pods that the API has on this node.
    pub(crate) fn live_uids(&self) -> HashSet<String> {
        let snap = self.ctx.cache.snapshot();
        snap.pods_on_node(&self.ctx.config.node_name).iter().map(|pod| pod.uid().to_owned()).collect()
    }

    /// Gives each pod that exists only on this machine a worker, which removes it like any deleted pod.
    async fn adopt_orphans(self: &Arc<Self>) -> Result<(), SweepError> {
        let ctx = self.ctx.clone();
        let mut found = Scope::blocking(move || on_disk(&ctx)).await;
        found.extend(self.in_runtime().await?);
        let live = self.live_uids();
        found.retain(|uid, _| !live.contains(uid) && !self.lock().contains_key(uid));
        if found.is_empty() {
            return Ok(());
        }

        // The cache may have what the node knew before an outage. A list with a limit comes from a server.
        let field_selector = format!("spec.nodeName={}", self.ctx.config.node_name);
        let options = Options { field_selector, limit: Some(i64::from(i32::MAX)), ..Options::default() };
        for bound in self.ctx.client.list(&POD, "", options).await?.items {
            found.remove(bound.meta().uid());
        }

        let live = self.live_uids();
        let mut workers = self.lock();
        found.retain(|uid, _| !live.contains(uid) && !workers.contains_key(uid));
        for (uid, mut pod) in found {
            tracing::info!(pod = %pod.display(), "terminating an orphaned pod");
            let key = POD.key(pod.namespace(), pod.name());
            pod.spec.termination_grace_period_seconds = Some(1);
            let desired = Arc::new(pod);
            let update = PodUpdate { is_gone: true, ..PodUpdate::of(desired.clone()) };
            self.spawn(&mut workers, &uid, &key, Wanted::default(), desired, update);
        }
        Ok(())
    }

    /// Only empty ones: processes of which skiff has no other trace may be those of another kubelet.
    async fn remove_cgroups(&self) {
        let Some(cgroups) = &self.ctx.cgroups else { return };
        for uid in cgroups.pods() {
            let may_start = self.lock().get(&uid).is_some_and(|worker| !worker.desired.is_terminal());
            if !may_start && cgroups.processes_of(&uid).is_empty() {
                cgroups.remove_pod(&uid).await;
            }
        }
    }

    async fn remove_log_links(&self) -> Result<(), SweepError> {
        let dir = self.ctx.paths.container_logs.clone();
        let mut links = Scope::blocking(move || dangling_links(&dir)).await;
        if links.is_empty() {
            return Ok(());
        }

        // The link of a container dangles while its log is rotated.
        let containers = self.ctx.cri.containers(&StringMap::new()).await?;
        links.retain(|link| containers.iter().all(|one| !is_link_of(link, one)));
        for link in links {
            let _ = std::fs::remove_file(link); // or else by the next sweep
        }
        Ok(())
    }
}

/// The pod of a sandbox or a container, with nothing but its names.
pub(super) fn pod_of(labels: &HashMap<String, String>) -> Option<NodePod> {
    let label = |name: &str| labels.get(name).map_or("", String::as_str);
    let uid = label(names::POD_UID);
    is_file_name(uid).then(|| named(label(names::POD_NAMESPACE), label(names::POD_NAME), uid))
}

/// Gives the pods those of their containers that have a preStop hook.
fn add_hooks(pods: &mut BTreeMap<String, NodePod>, containers: &[k8s_cri::v1::Container]) {
    for listed in containers {
        let Some(name) = listed.labels.get(names::CONTAINER_NAME) else { continue };
        let Some(pod) = listed.labels.get(names::POD_UID).and_then(|uid| pods.get_mut(uid)) else { continue };
        if pod.container(name).is_none() {
            pod.spec.containers.extend(with_hook(name, &listed.annotations));
        }
    }
}

fn named(namespace: &str, name: &str, uid: &str) -> NodePod {
    let mut pod = NodePod::default();
    pod.metadata.namespace = namespace.to_owned();
    pod.metadata.name = name.to_owned();
    pod.metadata.uid = uid.to_owned();
    pod
}

/// The pods that have a directory, in which all their mounts are, or logs. Only the logs tell their names.
fn on_disk(ctx: &Context) -> BTreeMap<String, NodePod> {
    let entries = std::fs::read_dir(ctx.paths.pods()).into_iter().flatten().flatten();
    let dirs = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let uids = dirs.filter_map(|entry| entry.file_name().into_string().ok());
    let mut found: BTreeMap<_, _> = uids.map(|uid| (uid.clone(), named("", "", &uid))).collect();

    // Another kubelet may have left its logs in /var/log/pods.
    let owns_all_logs = ctx.paths.pod_logs.starts_with(&ctx.config.data_dir);
    for id in ctx.log_history.files.current_pods() {
        let is_own = owns_all_logs || found.contains_key(&id.uid) || ctx.paths.pod_logs.join(id.history_dir()).exists();
        if is_own && !id.name.is_empty() && is_file_name(&id.uid) {
            found.insert(id.uid.clone(), named(&id.namespace, &id.name, &id.uid));
        }
    }
    found
}

/// A UID names the directory that is removed with its pod.
fn is_file_name(uid: &str) -> bool {
    Path::new(uid).file_name().is_some_and(|name| name == uid)
}

/// The link of a pod with a long name has lost the end of the ID.
fn is_link_of(link: &Path, container: &k8s_cri::v1::Container) -> bool {
    let name = container.labels.get(names::CONTAINER_NAME).map_or("", String::as_str);
    link.to_string_lossy().contains(&container.id)
        || pod_of(&container.labels).is_some_and(|pod| link.ends_with(log_link_name(&pod, name, &container.id)))
}

fn dangling_links(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| matches!(path.try_exists(), Ok(false))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uid_that_would_name_another_directory_is_no_pod() {
        let is_pod = |uid: &str| pod_of(&HashMap::from([(names::POD_UID.to_owned(), uid.to_owned())])).is_some();
        assert_eq!(["1-2", "", ".", "..", "../a", "/"].map(is_pod), [true, false, false, false, false, false]);
    }

    fn listed(pod: &str) -> k8s_cri::v1::Container {
        let labels =
            [(names::POD_UID, "u"), (names::POD_NAMESPACE, "ns"), (names::POD_NAME, pod), (names::CONTAINER_NAME, "c")];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        k8s_cri::v1::Container { id: "f".repeat(64), labels, ..Default::default() }
    }

    #[test]
    fn a_shortened_link_belongs_to_its_container() {
        let name = "p".repeat(200);
        let container = listed(&name);
        let link = Path::new("/links").join(log_link_name(&named("ns", &name, "u"), "c", &container.id));
        assert!(is_link_of(&link, &container) && !is_link_of(&link, &listed("other")));
    }

    #[test]
    fn a_pod_that_only_the_runtime_knows_has_the_hook_of_each_container_once() {
        let mut container = listed("p");
        container.annotations.insert(names::PRE_STOP.into(), r#"{"exec":{"command":["flush"]}}"#.into());
        let mut pods = BTreeMap::from([("u".to_owned(), named("ns", "p", "u"))]);
        add_hooks(&mut pods, &[container.clone(), container]);

        let containers = &pods["u"].spec.containers;
        assert!(containers.len() == 1 && containers[0].lifecycle.pre_stop.is_some());
    }
}
