//! `skiff volume undelete`: brings back a deleted claim, whose node keeps its data for a day.

use anyhow::{Context, Result, bail, ensure};
use futures_util::StreamExt;

use super::api::{Api, Detail};
use super::inventory::PARALLEL_NODES_MAX;
use skiff_admin::output::print;
use skiff_config::volume::{Named, UndeleteFlags};
use skiff_object::kind::{NAMESPACE, NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
use skiff_object::time::human_duration;
use skiff_object::tree::json;
use skiff_object::{Reason, Tree, TreePath};
use skiff_volume_api::mirror::{self, Action, DeletedVolume, Request};

pub async fn run(flags: UndeleteFlags) -> Result<()> {
    let api = Api::connect(&flags.api.kubeconfig).await?;
    let claim = flags.api.named(&flags.claim)?;
    let (node, deleted) = find(&api, &claim, flags.volume.as_ref().map(|name| name.0.as_str())).await?;

    let present = api.client.find(&PERSISTENT_VOLUME_CLAIM, &claim.namespace, &claim.name).await?;
    // An interrupted command or a restored snapshot has left a claim for this very volume.
    ensure!(
        present.as_ref().is_none_or(|claim| claim.tree().text("spec.volumeName") == deleted.directory.volume),
        "there is a new claim {claim}. Stop its pods, delete it, and repeat this command with --volume {}",
        deleted.directory.volume
    );
    let volume = api.client.find(&PERSISTENT_VOLUME, "", &deleted.directory.volume).await?;
    let is_released = volume.is_some_and(|volume| present.is_none() && volume.tree().has("spec.claimRef.uid"));
    ensure!(!is_released, "wait until the PersistentVolume {} is gone", deleted.directory.volume);
    let path = deleted.former_path();
    let states = api.inspect(&node, &[path.to_owned()], Detail::Existence).await?;
    ensure!(
        states.iter().all(|state| !state.exists),
        "cannot bring back {claim}: another directory is at {node}:{path}"
    );

    match api.client.find(&NAMESPACE, "", &claim.namespace).await? {
        Some(namespace) => {
            ensure!(!namespace.meta().is_deleting(), "wait until the namespace {} is gone", claim.namespace)
        }
        None => drop(api.client.create(&NAMESPACE, json!({"metadata": {"name": claim.namespace}})).await?),
    }

    // The node forgets the deleted volume at the rename, so that comes last, and the command can be repeated until then.
    create(&api, &claim, deleted.volume.clone()).await.with_context(|| format!("cannot create {claim}"))?;
    let request = Request::about(&deleted.directory.path, Action::Undelete);
    api.ask::<()>(&node, mirror::PATH, &request)
        .await
        .with_context(|| format!("cannot bring back {claim} on {node}"))?;

    if present.is_none() {
        eprintln!("apply your manifests again: the labels and annotations of the claim and its namespace are not kept");
    }
    print(format!("{claim} is back on {node}\n"))
}

/// Returns the deleted volumes that a node still has.
pub async fn on_node(api: &Api, node: &str) -> Result<Vec<DeletedVolume>> {
    api.ask(node, mirror::PATH, &Request::about("", Action::ListDeleted)).await
}

pub fn claim_of(deleted: &DeletedVolume) -> Named {
    let text = |field| deleted.volume.text(field).to_owned();
    Named { namespace: text("spec.claimRef.namespace"), name: text("spec.claimRef.name") }
}

async fn find(api: &Api, claim: &Named, volume: Option<&str>) -> Result<(String, DeletedVolume)> {
    let nodes = api.list(&NODE, "").await.context("cannot list the nodes")?;
    let asking = nodes.iter().map(|node| node.key().name()).map(|node| async move { (node, on_node(api, node).await) });
    let mut answers = futures_util::stream::iter(asking).buffered(PARALLEL_NODES_MAX);

    let is_meant = |it: &DeletedVolume| claim_of(it) == *claim && volume.is_none_or(|name| name == it.directory.volume);
    let mut found = Vec::new();
    while let Some((node, answer)) = answers.next().await {
        match answer {
            Ok(all) => found.extend(all.into_iter().filter(is_meant).map(|deleted| (node.to_owned(), deleted))),
            Err(error) => eprintln!("warning: node {node} was not searched: {error:#}"),
        }
    }

    if found.len() > 1 {
        let describe = |(node, it): &(String, DeletedVolume)| {
            let left = human_duration(i64::try_from(it.directory.seconds_left).unwrap_or_default());
            format!("\n  {:?} on {node}, {} bytes, erased in {left}", it.directory.volume, it.directory.bytes)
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
