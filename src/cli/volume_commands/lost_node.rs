//! `skiff node remove`: gives up a machine that is gone for good.
//!
//! Each step follows from what is left of the machine in the cluster, so the command can be repeated.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use http::Method;

use super::api::{Api, POLL_INTERVAL};
use super::copies::Copies;
use super::inventory::{self, Inventory};
use super::operation::{self, Request};
use super::{announce_source, confirm, liveness, site, text};
use skiff_admin::output::print;
use skiff_cluster::cluster::{AWAY_MS, MEMBERS, MemberSelector, MemberView, REMOVE};
use skiff_config::commands::RemoveNodeFlags;
use skiff_config::volume::Named;
use skiff_object::kind::{NODE, POD};
use skiff_object::tree::json;
use skiff_object::view::{Node, OUT_OF_SERVICE_TAINT};
use skiff_object::{ObjectRef, Reason, TreePath};
use skiff_volume_api::backups::{BackupPhase, MoveSpec};
use skiff_volume_api::replicated::{Health, ReplicatedVolume};

const DETACH_TIMEOUT: Duration = Duration::from_secs(30);

/// This is what becomes of the machine's local volumes.
#[derive(Default)]
struct Volumes {
    restores: Vec<Request>,
    without_backup: Vec<Named>,
}

pub async fn remove(flags: RemoveNodeFlags) -> Result<()> {
    let name = flags.name.0.as_str();
    let kubeconfig = &flags.api.kubeconfig;
    let api = Api::connect(kubeconfig).await?;
    let node = api.node(name).await?;
    let member = find_member(kubeconfig, name).await?;
    let pods = api.pods_on(name).await?;
    let inventory = Inventory::read(&api, "").await?;
    inventory.require_volumes()?;

    let is_known = node.is_some() || member.is_some() || !pods.is_empty() || inventory.on(name).next().is_some();
    ensure!(is_known, "the cluster has no node or server {name}");
    refuse_living(&api, &flags, node.as_ref(), member.as_ref()).await?;

    let volumes = announce_volumes(&api, &inventory, name).await?;
    for pod in pods.iter().filter(|pod| pod.meta().controller().is_none()) {
        print(format!(
            "pod {}/{} has no controller, so nothing creates it again\n",
            pod.key().namespace(),
            pod.key().name()
        ))?;
    }
    let consequence = format!(
        "{name} leaves the cluster, and its {} pods are deleted. What they wrote to its disks after a backup is lost. \
         The machine must stay switched off.",
        pods.len()
    );
    confirm(&consequence, &flags.confirm)?;

    // The question may have waited for long.
    let node = api.node(name).await?;
    refuse_living(&api, &flags, node.as_ref(), find_member(kubeconfig, name).await?.as_ref()).await?;
    if let Some(node) = &node {
        declare_off(&api, node).await?;
    }
    liveness::forget_address(&api, name).await?;
    for pod in api.pods_on(name).await? {
        api.delete(&POD, &pod, Some(0)).await?;
    }

    let mut failed = operation::follow(&api, operation::start(&api, volumes.restores).await?).await?;
    // The restore of an interrupted run may have ended meanwhile.
    let left = Inventory::read(&api, "").await?;
    failed.retain(|claim| left.on(name).any(|volume| volume.named() == *claim));
    ensure!(failed.is_empty(), "cannot restore {}: correct that, and repeat this command", text::joined(&failed));

    if let Some(view) = member {
        let body = serde_json::to_vec(&MemberSelector { member: view.member.id })?;
        skiff_admin::send(kubeconfig, Method::POST, REMOVE, body.into()).await?;
        print(format!("removed the member {name}\n"))?;
    }
    await_detachment(&api, name).await;
    site::remove_node(&api, name).await?;

    if !volumes.without_backup.is_empty() {
        let remedy = "To start one with an empty volume, delete its claim and its pod";
        print(format!(
            "the pods of these claims wait for their data: {}. {remedy}\n",
            text::joined(&volumes.without_backup)
        ))?;
    }
    print(format!("{name} is removed\n"))
}

async fn find_member(kubeconfig: &Path, name: &str) -> Result<Option<MemberView>> {
    let answer = skiff_admin::send(kubeconfig, Method::GET, MEMBERS, Default::default()).await?;
    let members: Vec<MemberView> = serde_json::from_slice(&answer).context("unexpected response from the server")?;
    Ok(members.into_iter().find(|view| view.member.name == name))
}

async fn refuse_living(
    api: &Api,
    flags: &RemoveNodeFlags,
    node: Option<&ObjectRef>,
    member: Option<&MemberView>,
) -> Result<()> {
    let name = &flags.name.0;
    let is_voting = member.and_then(|view| view.heard_ago_ms).is_some_and(|ms| ms < AWAY_MS);
    let node = node.map(|node| node.view::<Node>());
    let is_reporting =
        node.as_ref().and_then(|node| node.condition("Ready")).is_some_and(|ready| ready.status != "Unknown");
    ensure!(
        !is_voting && !is_reporting,
        "{name} was running a moment ago. If it has just died, try again when its node is NotReady. To empty a running \
         machine, use `skiff volume move --all-from {name}` and `kubectl drain`"
    );

    if flags.address_reused {
        return Ok(());
    }
    // A witness has no pods that could run without skiff.
    let server = member.filter(|view| node.is_none() && !view.member.is_witness && !view.member.is_agentless);
    liveness::refuse_answering(api, name, server.and_then(|view| view.member.address.parse().ok())).await
}

async fn announce_volumes(api: &Api, inventory: &Inventory, node: &str) -> Result<Volumes> {
    let mut volumes = Volumes::default();
    for volume in inventory.volumes.iter().filter(|volume| !volume.is_ephemeral) {
        let claim = volume.named();
        let replicated = inventory.replicated(volume).filter(|it| it.status.candidates().any(|copy| copy.node == node));
        if let Some(fate) = replicated.and_then(|it| other_copy(it, &inventory.copies, node)) {
            print(text::plain(&format!("{claim}: {fate}")) + "\n")?;
            continue;
        }
        let is_last_copy = replicated.is_some() && inventory.copies.is_given_up(&volume.node);
        if volume.node != node && !is_last_copy {
            continue;
        }

        let backups = inventory::backups(api, &claim.namespace).await?;
        let is_listed = backups.iter().any(|it| it.claim == claim.name && it.status.phase == BackupPhase::Completed);
        if !is_listed && volume.last_backup_time.is_none() {
            print(format!("{claim}: it has no backup, so all its data stays on the lost disk\n"))?;
            volumes.without_backup.push(claim);
            continue;
        }

        let (backup_name, flag) = announce_source(api, &claim, "").await?;
        let spec = MoveSpec { from_backup: true, backup_name, ..MoveSpec::default() };
        volumes.restores.push(Request::moving(&claim, spec).with_flag(flag));
    }
    Ok(volumes)
}

/// Says what becomes of a replicated volume without `node`, unless that has its only copy.
fn other_copy(volume: &ReplicatedVolume, copies: &Copies, node: &str) -> Option<String> {
    let others = volume.status.whole_copies().filter(|copy| copy.node != node && !copies.is_given_up(&copy.node));
    let other = &others.min_by_key(|copy| !copies.is_up(&copy.node))?.node;
    Some(match volume.status.health(|name| name != node && copies.is_up(name)) {
        _ if !copies.is_up(other) => format!("it waits for its copy on node {other}, which is down too"),
        Health::Undecided => {
            format!(
                "its copy on node {other} may lack writes. Afterwards, run `skiff volume choose {}`",
                volume.spec.claim
            )
        }
        _ => format!("node {other} has all its data, and another node gets a new copy"),
    })
}

async fn declare_off(api: &Api, node: &ObjectRef) -> Result<()> {
    if node.view::<Node>().is_out_of_service() {
        return Ok(());
    }
    let mut tree = node.tree();
    tree.push_at("spec.taints", json!({"key": OUT_OF_SERVICE_TAINT, "value": "nodeshutdown", "effect": "NoExecute"}));
    match api.client.update(&NODE, tree).await {
        Err(status) if status.is(Reason::Conflict) => {
            Err(status).context("the node has just changed: repeat this command")
        }
        updated => Ok(updated.map(drop)?),
    }
}

/// The taint goes with the Node, and a disk that is still attached then waits for six minutes.
async fn await_detachment(api: &Api, name: &str) {
    let detached = async {
        while matches!(api.node(name).await, Ok(Some(node)) if !node.view::<Node>().status.volumes_attached.is_empty())
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(DETACH_TIMEOUT, detached).await;
}
