//! `skiff volume undelete`: brings back a deleted claim, whose node keeps its data for a day.

use anyhow::{Context, Result, bail, ensure};
use futures_util::StreamExt;

use super::api::{Api, Detail};
use super::copies::Copies;
use super::inventory::PARALLEL_NODES_MAX;
use skiff_admin::output::print;
use skiff_config::volume::{Named, UndeleteFlags};
use skiff_object::kind::{NAMESPACE, NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
use skiff_object::time::human_duration;
use skiff_object::tree::json;
use skiff_object::{Reason, Tree, TreePath};
use skiff_volume_api::mirror::{self, Action, DeletedVolume, Request};
use skiff_volume_api::replicated::ReplicatedVolume;

/// The data of a deleted claim.
struct Remains {
    node: String,
    /// This PersistentVolume brings the claim back.
    volume: Tree,
    bytes: u64,
    seconds_left: u64,
    /// A replicated volume has none, because it stays as it is until it is erased.
    renamed: Option<DeletedVolume>,
}

pub async fn run(flags: UndeleteFlags) -> Result<()> {
    let api = Api::connect(&flags.api.kubeconfig).await?;
    let claim = flags.api.named(&flags.claim)?;
    let wanted = flags.volume.as_ref().map(|name| name.0.as_str());
    let Remains { node, volume: successor, renamed, .. } = find(&api, &claim, wanted).await?;
    let name = successor.text("metadata.name");

    let present = api.client.find(&PERSISTENT_VOLUME_CLAIM, &claim.namespace, &claim.name).await?;
    // An interrupted command or a restored snapshot has left a claim for this very volume.
    ensure!(
        present.as_ref().is_none_or(|claim| claim.tree().text("spec.volumeName") == name),
        "there is a new claim {claim}. Stop its pods, delete it, and repeat this command with --volume {name}"
    );
    let volume = api.client.find(&PERSISTENT_VOLUME, "", name).await?;
    let is_released = volume.is_some_and(|volume| present.is_none() && volume.tree().has("spec.claimRef.uid"));
    ensure!(!is_released, "wait until the PersistentVolume {name} is gone");
    if let Some(path) = renamed.as_ref().map(DeletedVolume::former_path) {
        let states = api.inspect(&node, &[path.to_owned()], Detail::Existence).await?;
        ensure!(
            states.iter().all(|state| !state.exists),
            "cannot bring back {claim}: another directory is at {node}:{path}"
        );
    }

    match api.client.find(&NAMESPACE, "", &claim.namespace).await? {
        Some(namespace) => {
            ensure!(!namespace.meta().is_deleting(), "wait until the namespace {} is gone", claim.namespace)
        }
        None => drop(api.client.create(&NAMESPACE, json!({"metadata": {"name": claim.namespace}})).await?),
    }

    // The node forgets the deleted volume at the rename, so that comes last, and the command can be repeated until then.
    create(&api, &claim, successor).await.with_context(|| format!("cannot create {claim}"))?;
    if let Some(deleted) = renamed {
        let request = Request::about(&deleted.directory.path, Action::Undelete);
        api.ask::<()>(&node, mirror::PATH, &request)
            .await
            .with_context(|| format!("cannot bring back {claim} on {node}"))?;
    }

    if present.is_none() {
        eprintln!("apply your manifests again: the labels and annotations of the claim and its namespace are not kept");
    }
    print(format!("{claim} is back on {node}\n"))
}

/// Returns the deleted volumes that a node still has.
pub async fn on_node(api: &Api, node: &str) -> Result<Vec<DeletedVolume>> {
    api.ask(node, mirror::PATH, &Request::about("", Action::ListDeleted)).await
}

/// The claim that the PersistentVolume `volume` is reserved for.
pub fn claim_of(volume: &Tree) -> Named {
    let text = |field| volume.text(field).to_owned();
    Named { namespace: text("spec.claimRef.namespace"), name: text("spec.claimRef.name") }
}

impl Remains {
    fn of_directory(node: &str, deleted: DeletedVolume) -> Self {
        let (bytes, seconds_left) = (deleted.directory.bytes, deleted.directory.seconds_left);
        Self { node: node.into(), volume: deleted.volume.clone(), bytes, seconds_left, renamed: Some(deleted) }
    }

    fn of_copies(volume: ReplicatedVolume) -> Option<Self> {
        let ReplicatedVolume { spec, status, .. } = volume;
        let retirement = spec.retirement.filter(|it| it.seconds_left > 0 && !status.is_erased())?;
        let (node, seconds_left) = (status.owner_node, retirement.seconds_left);
        Some(Self { node, volume: retirement.volume?, bytes: status.bytes, seconds_left, renamed: None })
    }
}

async fn find(api: &Api, claim: &Named, volume: Option<&str>) -> Result<Remains> {
    let nodes = api.list(&NODE, "").await.context("cannot list the nodes")?;
    let asking = nodes.iter().map(|node| node.key().name()).map(|node| async move { (node, on_node(api, node).await) });
    let mut answers = futures_util::stream::iter(asking).buffered(PARALLEL_NODES_MAX);

    let mut found = Vec::from_iter(Copies::read(api).await?.volumes.into_iter().filter_map(Remains::of_copies));
    while let Some((node, answer)) = answers.next().await {
        match answer {
            Ok(all) => found.extend(all.into_iter().map(|deleted| Remains::of_directory(node, deleted))),
            Err(error) => eprintln!("warning: node {node} was not searched: {error:#}"),
        }
    }
    found.retain(|it| {
        claim_of(&it.volume) == *claim && volume.is_none_or(|name| name == it.volume.text("metadata.name"))
    });

    if found.len() > 1 {
        let describe = |Remains { node, volume, bytes, seconds_left, .. }: &Remains| {
            let left = human_duration(i64::try_from(*seconds_left).unwrap_or_default());
            format!("\n  {:?} on {node}, {bytes} bytes, erased in {left}", volume.text("metadata.name"))
        };
        bail!(
            "{claim} was deleted more than once; choose with --volume:{}",
            found.iter().map(describe).collect::<String>()
        );
    }
    found
        .pop()
        .with_context(|| format!("no node has deleted data of {claim}; `skiff volume backups` lists its backups"))
}

async fn create(api: &Api, claim: &Named, volume: Tree) -> Result<()> {
    let spec = &volume["spec"];
    let object = json!({
        "metadata": {"namespace": claim.namespace, "name": claim.name},
        "spec": {
            "volumeName": volume.text("metadata.name"),
            "storageClassName": spec["storageClassName"],
            "accessModes": spec["accessModes"],
            "resources": {"requests": spec["capacity"]},
        },
    });
    for (kind, object) in [(&PERSISTENT_VOLUME, volume), (&PERSISTENT_VOLUME_CLAIM, object)] {
        match api.client.create(kind, object).await {
            // An earlier attempt or a controller was faster. Its claim binds the volume, which is reserved for that name.
            Err(status) if status.is(Reason::AlreadyExists) => (),
            created => drop(created?),
        }
    }
    Ok(())
}
