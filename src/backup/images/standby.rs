//! Gives a node the images of pods that may come to it, while the pods still run where they are.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::nodes::{Nodes, on, ready_in};
use crate::report::image_names;
use crate::rounds::Rounds;
use skiff_base::health::Fault;
use skiff_client::{Cache, ObjectView, Snapshot};
use skiff_failover::mobility::{self, Mobility};
use skiff_object::kind::{NODE, POD};
use skiff_object::view::{Node, Pod};
use skiff_object::{Key, ObjectRef, Reason, Status, TreePath};
use skiff_runtime::images::cluster::api::{CLUSTER_IMAGE, PodImage, Refusal, Request, Upload, Visibility, object_name};

/// In a larger cluster, only so many of the nodes that could take a pod get its images.
const PLACES_MAX: usize = 8;
/// Changes of pods within this time share one round.
const PAUSE: Duration = Duration::from_secs(5);

static NOT_PREPARED: Fault = Fault::warning(
    "FailoverImageMissing",
    "a node lacks the image of a pod that it may have to take over, so that pod would need its registry",
    "Make room on the node, or keep the pod from that node with a node selector.",
)
.after_secs(300);

/// Maps the full name of an image to where it runs.
type Sources = BTreeMap<String, Source>;

#[derive(Clone, Default, PartialEq)]
struct Source {
    node: String,
    /// The builds and the pull secrets of its pods. When these change, a copy may be outdated.
    uses: BTreeSet<String>,
}

pub async fn run(nodes: &Nodes, cache: &Cache) {
    let _reported = NOT_PREPARED.clear_on_drop();
    cache.synced().await;
    let mut changes = cache.subscribe(&[&POD, &NODE]);
    let mut rounds = Rounds::new(&NOT_PREPARED);
    loop {
        let wishes = plan(&cache.snapshot());
        rounds.run(wishes, |node, sources| async move { prepare(nodes, &node, &sources).await }).await;

        rounds.wait(&mut changes).await;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns each Ready node with the images that it should have for the pods of others.
fn plan(snap: &Snapshot) -> Vec<(ObjectView<Node>, Sources)> {
    let all = snap.list::<Node>("");
    let mut plan: Vec<_> = ready_in(snap).into_iter().map(|node| (node, Sources::new())).collect();
    let find = |key: &Key| snap.object(key).cloned();
    let architecture = |node: &ObjectView<Node>| node.object().tree().text("status.nodeInfo.architecture").to_owned();
    let architectures: BTreeMap<&str, String> = all.iter().map(|node| (node.name(), architecture(node))).collect();

    for pod in snap.list::<Pod>("").iter().filter(|pod| pod.status.phase == "Running" && !pod.is_deleting()) {
        let storage = mobility::of_storage(pod, &find);
        if storage.is_none_or(|storage| mobility::of_pod(pod, &storage, &all) == Mobility::Stays) {
            continue;
        }

        let mut names = image_names(pod.object());
        // Every node gets these anyway.
        names.retain(|name| snap.object(&CLUSTER_IMAGE.key("", &object_name(name))).is_none());
        let uses = uses_of(pod.object());
        let own = architectures.get(pod.spec.node_name.as_str());
        let places = plan
            .iter_mut()
            .filter(|(node, _)| mobility::could_move_to(pod, node) && architectures.get(node.name()) == own);
        for (_, sources) in places.take(PLACES_MAX) {
            for name in &names {
                let source = sources.entry(name.clone()).or_default();
                source.node.clone_from(&pod.spec.node_name);
                source.uses.extend(uses.iter().cloned());
            }
        }
    }
    plan
}

fn uses_of(pod: &ObjectRef) -> Vec<String> {
    let tree = pod.tree();
    let statuses = tree.items("status.initContainerStatuses").iter().chain(tree.items("status.containerStatuses"));
    let secrets = tree.items("spec.imagePullSecrets").iter();
    let secrets = secrets.map(|secret| format!("{}/{}", pod.key().namespace(), secret.text("name")));
    statuses.map(|status| status.text("imageID").to_owned()).chain(secrets).collect()
}

async fn prepare(nodes: &Nodes, node: &str, sources: &Sources) -> Result<(), Refusal> {
    let lacking: Vec<String> = match nodes.ask(node, &Request::StandBy(sources.keys().cloned().collect())).await {
        Err(Refusal::Unsupported) => return Ok(()),
        answer => answer?,
    };

    let mut result = Ok(());
    for (name, source) in sources {
        if let Err(refusal) = nodes.provide(name, &source.node, node, &lacking).await {
            result = Err(Refusal::failed(format!("{name}: {refusal}")));
        }
    }
    result
}

impl Nodes {
    /// Gives `target` the images of these pods, from the node `source` or from their registries. A node of an earlier
    /// release or with another runtime is not checked.
    ///
    /// Fails with `ServiceUnavailable` if `target` cannot be reached, and with `Conflict` if it cannot get an image.
    pub async fn provide_for(&self, pods: &[ObjectRef], source: &str, target: &str) -> Result<(), Status> {
        let names: BTreeSet<String> = pods.iter().flat_map(image_names).collect();
        let lacking: Vec<String> = match self.ask(target, &Request::Lacking(Vec::from_iter(names.clone()))).await {
            Err(Refusal::Unsupported) => return Ok(()),
            answer => answer.map_err(|refusal| Status::new(Reason::ServiceUnavailable, refusal.to_string()))?,
        };

        for name in names {
            self.provide(&name, source, target, &lacking).await.map_err(|refusal| {
                let is_outage = matches!(refusal, Refusal::Unreachable(_));
                let reason = if is_outage { Reason::ServiceUnavailable } else { Reason::Conflict };
                Status::new(reason, format!("it lacks the image {name}: {refusal}"))
            })?;
        }
        Ok(())
    }

    /// A copy needs neither an uplink nor credentials. It fails if the source has dropped the packed layers.
    ///
    /// An image that is not among the `lacking` ones is brought up to date if that is possible.
    async fn provide(&self, name: &str, source: &str, target: &str, lacking: &[String]) -> Result<(), Refusal> {
        let is_present = !lacking.iter().any(|other| other == name);
        let why = match self.copy(name, source, target).await {
            Err(refusal) if is_present && !matches!(refusal, Refusal::NoRoom(_)) => return Ok(()),
            Err(Refusal::Failed(why) | Refusal::Damaged(why)) => why,
            copied => return copied,
        };
        self.ask(target, &Request::Pull { name: name.into() }).await.map_err(|refusal| match refusal {
            Refusal::Unreachable(_) => refusal,
            _ => Refusal::failed(format!("a copy fails ({why}), and so does a pull ({refusal})")),
        })
    }

    async fn copy(&self, name: &str, source: &str, target: &str) -> Result<(), Refusal> {
        let copy: Option<PodImage> =
            self.ask(source, &Request::Export { name: name.into() }).await.map_err(on(source))?;
        // The source must not choose the name.
        let copy = copy.filter(|copy| copy.image.name == name);
        let adoption = Request::Adopt(copy.ok_or_else(|| Refusal::failed(format!("node {source} does not have it")))?);

        let lacking = match self.ask(target, &adoption).await {
            Err(Refusal::Lacks(blobs)) => blobs,
            answer => return answer,
        };
        for blob in lacking {
            let chunks = self.download(source, &blob.digest).await.map_err(on(source))?;
            self.upload(target, &Upload::whole(&blob.digest, Visibility::Private), chunks).await?;
        }
        self.ask(target, &adoption).await
    }
}
