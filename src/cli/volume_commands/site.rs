//! `skiff restore`: brings a lost cluster back on this machine, from its snapshot and the backups of its volumes.
//!
//! Each step follows from what it finds, so the command can be repeated: a data directory that has the cluster is not
//! reset, and a volume whose directory is on this machine is not restored, whatever its node was called. Only the lost
//! server's node is replaced unasked. A directory that may lack data of a backup is a question for the user.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::api::{Api, Detail, POLL_INTERVAL};
use super::inventory::{self, Excluded, Inventory, LocalVolume};
use super::operation::{self, Request};
use super::{ephemeral, liveness, snapshots, text};
use skiff_admin::output::print;
use skiff_base::fs;
use skiff_client::volumes::local::path_of;
use skiff_config::site::{ServerSettings, SiteFlags, Step};
use skiff_config::volume::Named;
use skiff_host::ServerService;
use skiff_object::ObjectRef;
use skiff_object::kind::{NODE, POD};
use skiff_object::view::Node;
use skiff_recovery::{Origin, SiteSnapshot, drill};
use skiff_volume_api::backups::{BackupPhase, MoveSpec, VOLUME_MOVE, VOLUME_RESTORE};
use skiff_volume_api::coverage::Exclusion;
use skiff_volume_api::newest::UNASKED;
use skiff_volume_api::relocation::{EXPECTS_CURRENT, KEEPS_DIRECTORY, PREFERS_DIRECTORY};
use skiff_volumes::uncompared::{RESTORE_RECORD, Uncompared};

const START_TIMEOUT: Duration = Duration::from_secs(600);
/// A node keeps these for a moment after it has turned Ready, and a move to it would be refused.
const PASSING_TAINTS: [&str; 3] =
    ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable", "node.kubernetes.io/network-unavailable"];
const SERVER_LABEL: &str = "node-role.kubernetes.io/control-plane";
const ALREADY_RESTORED: &str =
    "this machine has the cluster already, and keeps its state; `skiff snapshot restore` goes back to a snapshot\n";
const NO_SERVICE: &str = "no server is installed as a service. Install one, or restore in steps: run this command with \
                          --step snapshot, start `skiff server`, and run `skiff restore --step volumes`";

/// The step for the snapshot leaves this for the step for the volumes.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Record {
    #[serde(flatten)]
    origin: Origin,
    /// Nobody has named the snapshot.
    is_unasked: bool,
    #[serde(flatten)]
    uncompared: Uncompared,
}

impl Record {
    fn read(path: &Path) -> Result<Self> {
        let Some(json) = fs::read_if_exists(path)? else { return Ok(Self::default()) };
        serde_json::from_str(&json).with_context(|| format!("cannot read {}", path.display()))
    }

    fn write(&self, path: &Path) -> Result<()> {
        Ok(fs::write_atomic(path, &serde_json::to_vec(self)?, 0o600)?)
    }
}

pub async fn run(flags: SiteFlags) -> Result<()> {
    skiff_restic::installed()?;
    skiff_host::format::check(&flags.data_dir()?)?;

    match flags.step {
        None => with_service(&flags).await,
        Some(Step::Snapshot) => {
            restore_snapshot(&flags, &SiteSnapshot::find(&flags).await?).await?;
            flags.hand_over_destination()?;
            print("next, start the server, and run `skiff restore --step volumes`\n")
        }
        Some(Step::Volumes) => restore_volumes(&flags, &flags.server_settings()?, "is it running?").await,
    }
}

async fn with_service(flags: &SiteFlags) -> Result<()> {
    let service = ServerService::find(&flags.data_dir()?)?.context(NO_SERVICE)?;
    let settings = service.settings()?;
    settings.check_place(&flags.destination_values()?)?;
    if let Some(name) = &flags.node_name {
        let own = settings.node_name(Some(name))?;
        ensure!(own == name.0, "the service has the node name {own}");
    }
    let snapshot = SiteSnapshot::find(flags).await?;

    // A restart would make the restores of an interrupted run begin again.
    let is_set_up = flags.is_destination_known()? && (flags.node_name.is_none() || settings.has_node_name());
    if snapshot.is_restored() && is_set_up && try_server(kubeconfig(flags, &settings), None).await.is_ok() {
        print(ALREADY_RESTORED)?;
        return restore_volumes(flags, &settings, &service.log_hint()).await;
    }

    // A running server would overwrite what this command leaves for it.
    service.stop();
    if let Err(error) = restore_snapshot(flags, &snapshot).await {
        // A refusal has changed nothing, and the cluster that is here may be in use.
        if skiff_recovery::refuse_incomplete(&flags.data_dir()?.join("server")).is_ok()
            && let Err(error) = service.restart()
        {
            eprintln!("warning: {error:#}");
        }
        return Err(error);
    }

    flags.hand_over_destination()?;
    flags.hand_over_name()?;
    print("starting the service\n")?;
    service.restart()?;
    restore_volumes(flags, &settings, &service.log_hint()).await
}

async fn restore_snapshot(flags: &SiteFlags, snapshot: &SiteSnapshot) -> Result<()> {
    if snapshot.is_restored() {
        return print(ALREADY_RESTORED);
    }

    // First, since nothing tells the lost node once the server has saved snapshots of its own.
    let data_dir = flags.data_dir()?;
    fs::private_dir(&data_dir.join("server"))?;
    let record = data_dir.join(RESTORE_RECORD);
    let previous = fs::read_if_exists(&record)?;
    // All are held, since the first backup of a volume may have followed the snapshot.
    let held_paths = snapshot.volumes().iter().filter_map(|volume| path_of(volume)).map(PathBuf::from).collect();
    Record {
        origin: snapshot.origin().clone(),
        is_unasked: flags.snapshot.is_none(),
        uncompared: Uncompared { held_paths },
    }
    .write(&record)?;

    print(format!("restoring {}\n", snapshot.file().display()))?;
    let restored = snapshot.restore().await;
    // After a refusal, the record would name a node of the cluster that is still here as lost.
    let has_begun = snapshot.is_restored() || skiff_recovery::refuse_incomplete(&data_dir.join("server")).is_err();
    if restored.is_err() && !has_begun {
        match previous {
            Some(text) => fs::write_atomic(&record, text.as_bytes(), 0o600)?,
            None => std::fs::remove_file(&record)?,
        }
    }
    restored
}

async fn restore_volumes(flags: &SiteFlags, settings: &ServerSettings, hint: &str) -> Result<()> {
    // On the original, the steps below would delete the nodes that do not answer.
    ensure!(
        !flags.drill || drill::is_drill(&flags.data_dir()?)?,
        "this server is no restore drill: run both steps with --drill, on a spare machine"
    );

    let own = settings.node_name(flags.node_name.as_ref())?;
    // Without a node here, the leader chooses where the volumes go.
    let target = settings.locations.has_node.then_some(own.as_str());
    let kubeconfig = kubeconfig(flags, settings);
    print("waiting for the server\n")?;
    let api = wait_for_server(kubeconfig, target).await.with_context(|| format!("the server is not ready ({hint})"))?;

    let mut inventory = Inventory::read(&api, "").await?;
    inventory.require_volumes()?;
    inventory.inspect(&api, Detail::Existence).await;
    if let Some(silent) = inventory.unanswered_nodes.iter().find(|silent| Some(silent.node.as_str()) == target) {
        bail!("this node does not answer: {}. Run the command again", silent.error);
    }

    let record_file = flags.data_dir()?.join(RESTORE_RECORD);
    let mut record = Record::read(&record_file)?;
    let mut lost = replaced_nodes(flags, &api, &inventory, &own).await?;
    lost.extend(lost_server(&api, &record.origin, &own).await?);
    for node in &lost {
        remove_node(&api, node).await?;
    }

    // This comes before the restores, which may take hours, because pods wait for it.
    let stale = match flags.keep_directories {
        true => Vec::new(),
        false => stale_directories(&api, inventory.on(&own).collect(), &mut record, &record_file).await?,
    };
    let in_doubt = inventory.on(&own).filter(|volume| stale.contains(&volume.named()));
    let held_paths = in_doubt.map(|volume| PathBuf::from(&volume.path)).collect();
    if record.uncompared.held_paths != held_paths {
        record.uncompared = Uncompared { held_paths };
        record.write(&record_file)?;
    }

    // The ephemeral volumes of a lost node have gone with its pods.
    for volume in inventory.on(&own).filter(|volume| volume.is_ephemeral && volume.missing) {
        ephemeral::renew(&api, &volume.named()).await?;
    }
    let requests = inventory.volumes.iter().filter_map(|volume| {
        let request = request(volume, &lost, target)?.with_flag(record.is_unasked.then_some(UNASKED));
        Some(request.with_flag((flags.keep_directories && lost.contains(&volume.node)).then_some(KEEPS_DIRECTORY)))
    });
    let operations = operation::start(&api, requests.collect()).await?;
    let failed = operation::follow(&api, operations).await?;
    print(left_alone(&inventory, &lost, target))?;
    if let Some(node) = target {
        let after = Inventory::read(&api, "").await?;
        print(unused_directories(&api, &inventory, &after, &lost, node).await?)?;
        // What a drill can see of the snapshots belongs to the running original.
        if !drill::is_drill(&flags.data_dir()?)? {
            print(snapshots::adopt(&api, &after, &lost, node).await?)?;
        }
    }

    ensure!(
        stale.is_empty(),
        "the cluster runs, but these claims have directories that may be older than their backups, or incomplete: {}. \
         Their pods wait. Restore the backups that are named above, and repeat this command. If the directories are \
         as their applications have left them, keep them with --keep-directories",
        text::joined(&stale)
    );

    // No run can restore these, so they are no failure.
    let uncovered: Vec<&Excluded> = inventory.excluded.iter().filter(|it| it.why.is_surprising()).collect();
    print(text::excluded(uncovered.iter().copied()))?;
    let backups = inventory::backups(&api, "").await?;
    let has_backup = |claim: &Named| {
        let mut completed = backups.iter().filter(|backup| backup.status.phase == BackupPhase::Completed);
        completed.any(|backup| backup.namespace == claim.namespace && backup.claim == claim.name)
    };
    let is_left_out = |claim: &Named| inventory.exclusion(claim) == Some(Exclusion::OptedOut) && !has_backup(claim);
    let (left_out, failed): (Vec<Named>, Vec<Named>) = failed.into_iter().partition(is_left_out);
    let remedy = "Their pods wait; to start one with an empty volume, delete its claim and create it again";
    if !left_out.is_empty() {
        print(format!("claims that were left out of backups: {}. {remedy}\n", text::joined(&left_out)))?;
    }
    ensure!(
        failed.is_empty(),
        "the cluster runs, but these claims have no backup or could not be restored: {}. {remedy}. To try again, repeat this \
         command. To choose a backup, run `skiff volume restore CLAIM --backup NAME`",
        text::joined(&failed)
    );

    fs::remove_if_exists(&record_file)?;
    if uncovered.is_empty() && left_out.is_empty() {
        return print("the cluster is restored\n");
    }
    print("the cluster is restored, without the data of the claims above that have no backups\n")
}

/// Has the leader compare the directories that volumes have kept with their backups. Returns the claims in doubt.
async fn stale_directories(
    api: &Api,
    volumes: Vec<&LocalVolume>,
    record: &mut Record,
    record_file: &Path,
) -> Result<Vec<Named>> {
    // Pods may be writing to a directory that an earlier run has released.
    let is_held = |volume: &LocalVolume| record.uncompared.held_paths.contains(Path::new(&volume.path));
    let kept = volumes.iter().filter(|volume| !volume.missing && !volume.is_ephemeral && is_held(volume));
    let requests = kept.map(|volume| Request::restore_if_missing(&volume.named()).with_flag(Some(EXPECTS_CURRENT)));
    let operations = operation::start(api, requests.collect()).await?;

    // One comparison may wait for long, and must not keep the pods of the other volumes down.
    let release = |claim: &Named| {
        let Some(volume) = volumes.iter().find(|volume| volume.named() == *claim) else { return Ok(()) };
        if record.uncompared.held_paths.remove(Path::new(&volume.path)) {
            record.write(record_file)?;
        }
        Ok(())
    };
    operation::follow_each(api, operations, release).await
}

fn kubeconfig<'a>(flags: &'a SiteFlags, settings: &'a ServerSettings) -> &'a Path {
    flags.kubeconfig.as_deref().unwrap_or(settings.locations.kubeconfig.as_path())
}

async fn wait_for_server(kubeconfig: &Path, node: Option<&str>) -> Result<Api> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match try_server(kubeconfig, node).await {
            Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

/// Reads the kubeconfig anew, which the server replaces when it starts with other CAs.
async fn try_server(kubeconfig: &Path, node: Option<&str>) -> Result<Api> {
    let api = Api::connect(kubeconfig).await?;
    api.list(&VOLUME_RESTORE, "default").await?;
    api.list(&VOLUME_MOVE, "default").await?;

    if let Some(name) = node {
        ensure!(api.node(name).await?.is_some_and(|node| takes_volumes(&node)), "node {name} is not Ready");
        // The condition may be that of the snapshot.
        api.inspect(name, &[], Detail::Existence).await.with_context(|| format!("node {name} does not answer"))?;
    }
    Ok(api)
}

fn takes_volumes(node: &ObjectRef) -> bool {
    let node = node.view::<Node>();
    node.is_ready() && !node.spec.taints.iter().any(|taint| PASSING_TAINTS.contains(&taint.key.as_str()))
}

/// The nodes that the flags declare lost.
async fn replaced_nodes(flags: &SiteFlags, api: &Api, inventory: &Inventory, own: &str) -> Result<BTreeSet<String>> {
    let mut candidates: BTreeSet<&str> = flags.replace_node.iter().map(|name| name.0.as_str()).collect();
    if flags.replace_all_nodes {
        candidates.extend(inventory.unanswered_nodes.iter().map(|silent| silent.node.as_str()));
    }

    let mut lost = BTreeSet::new();
    for name in candidates {
        ensure!(name != own, "{name} is this node");
        ensure!(inventory.on(name).next().is_some() || api.node(name).await?.is_some(), "there is no node {name}");

        if api.is_running(name).await {
            ensure!(
                flags.replace_node.iter().all(|named| named.0 != name),
                "node {name} is running, and keeps its volumes"
            );
            continue;
        }

        // The new machine usually has a server's address, and the machines of a drill's original are expected to run.
        let is_server = api.node(name).await?.is_some_and(|node| node.meta().labels.contains_key(SERVER_LABEL));
        if !flags.address_reused && !is_server && !drill::is_drill(&flags.data_dir()?)? {
            liveness::refuse_answering(api, name, None).await?;
        }
        lost.insert(name.to_owned());
    }
    Ok(lost)
}

async fn lost_server(api: &Api, origin: &Origin, own: &str) -> Result<Option<String>> {
    if !takes_over(origin, own) {
        return Ok(None);
    }

    // Another machine may have joined under that name since.
    let is_other = api.node(&origin.node).await?.is_some_and(|node| node.meta().uid() != origin.node_uid);
    Ok((!is_other).then(|| origin.node.clone()))
}

/// A machine with the name of one of the servers replaces that one, whichever saved the snapshot.
fn takes_over(origin: &Origin, own: &str) -> bool {
    !origin.node.is_empty() && origin.servers.iter().all(|server| server != own)
}

/// Also deletes its pods, which would hold their names and claims until the garbage collector finds them.
pub(crate) async fn remove_node(api: &Api, name: &str) -> Result<()> {
    if let Some(node) = api.node(name).await? {
        api.delete(&NODE, &node, Some(0)).await?;
        print(format!("deleted the lost node {name}\n"))?;
    }
    liveness::forget_address(api, name).await?;

    for pod in api.pods_on(name).await? {
        api.delete(&POD, &pod, Some(0)).await?;
    }
    Ok(())
}

fn request(volume: &LocalVolume, lost: &BTreeSet<String>, target: Option<&str>) -> Option<Request> {
    if volume.is_ephemeral {
        return None;
    }
    if lost.contains(&volume.node) {
        let spec = MoveSpec { node_name: target.unwrap_or_default().into(), from_backup: true, ..MoveSpec::default() };
        return Some(Request::moving(&volume.named(), spec).with_flag(Some(PREFERS_DIRECTORY)));
    }
    (volume.missing && target == Some(volume.node.as_str())).then(|| Request::restore_if_missing(&volume.named()))
}

/// Warns of what this node has at the old paths of the lost nodes' volumes, if those have got other directories.
async fn unused_directories(
    api: &Api,
    before: &Inventory,
    after: &Inventory,
    lost: &BTreeSet<String>,
    node: &str,
) -> Result<String> {
    let has_left = |old: &LocalVolume| after.volumes.iter().any(|new| new.volume == old.volume && new.path != old.path);
    let left: Vec<&LocalVolume> = before.volumes.iter().filter(|it| lost.contains(&it.node) && has_left(it)).collect();
    let paths: Vec<String> = left.iter().map(|volume| volume.path.clone()).collect();

    let mut out = String::new();
    for (volume, state) in left.into_iter().zip(api.inspect(node, &paths, Detail::Existence).await?) {
        if state.exists {
            let warning = format!(
                "{} exists, but is not used: it is empty, or local-path-config gives node {node} other directories",
                volume.path
            );
            out += &text::warnings(&volume.named(), &[warning]);
        }
    }
    Ok(out)
}

/// Lists the volumes of other nodes, with the command for each node.
fn left_alone(inventory: &Inventory, lost: &BTreeSet<String>, target: Option<&str>) -> String {
    let nodes = inventory.volumes.iter().map(|volume| volume.node.as_str());
    let others: BTreeSet<&str> =
        nodes.filter(|node| !node.is_empty() && Some(*node) != target && !lost.contains(*node)).collect();

    let mut out = String::new();
    for node in others {
        let claims: Vec<Named> = inventory.on(node).map(LocalVolume::named).collect();
        let state = if inventory.unanswered_nodes.iter().any(|silent| silent.node == node) {
            format!(
                "It has not reconnected. If it is gone for good: skiff restore --step volumes --replace-node {node}"
            )
        } else if inventory.on(node).any(|volume| volume.missing) {
            "It lacks directories: skiff volume restore --missing".to_owned()
        } else {
            "It is running".to_owned()
        };
        out += &text::plain(&format!("left on node {node}: {}. {state}", text::joined(&claims)));
        out.push('\n');
    }
    out
}

#[cfg(test)]
mod tests {
    use skiff_object::{Object, Revision};

    use super::super::inventory::Unanswered;
    use super::*;

    fn volume(node: &str) -> LocalVolume {
        LocalVolume { namespace: "shop".into(), claim: "db".into(), node: node.into(), ..LocalVolume::default() }
    }

    #[test]
    fn only_volumes_without_data_are_restored() {
        let lost = BTreeSet::from(["old".to_owned()]);
        let is_restored = |volume: LocalVolume| request(&volume, &lost, Some("new")).is_some();

        assert!(is_restored(volume("old")) && is_restored(LocalVolume { missing: true, ..volume("new") }));
        assert!(!is_restored(volume("new")) && !is_restored(volume("agent")) && !is_restored(volume("")));
        assert!(!is_restored(LocalVolume { is_ephemeral: true, ..volume("old") }));
    }

    #[test]
    fn a_new_node_is_waited_for_until_its_taint_is_gone() {
        let takes = |taint: &str| {
            let node = serde_json::json!({
                "spec": {"taints": [{"key": taint, "effect": "NoSchedule"}]},
                "status": {"conditions": [{"type": "Ready", "status": "True"}]},
            });
            takes_volumes(&Object::new(NODE.key("", "new"), Revision(1), node.to_string().into()))
        };
        assert!(takes("dedicated") && !takes("node.kubernetes.io/not-ready"));
    }

    #[test]
    fn a_silent_agent_is_named_with_its_command() {
        let unanswered_nodes = vec![Unanswered { node: "agent".into(), error: String::new() }];
        let inventory =
            Inventory { volumes: vec![volume("new"), volume("agent")], unanswered_nodes, ..Inventory::default() };
        let text = left_alone(&inventory, &BTreeSet::new(), Some("new"));
        assert!(text.starts_with("left on node agent: shop/db.") && text.ends_with("--replace-node agent\n"), "{text}");
    }

    #[test]
    fn a_server_that_comes_back_under_its_name_replaces_no_other() {
        let origin = Origin { node: "a".into(), node_uid: "u".into(), servers: vec!["a".into(), "b".into()] };
        assert!(takes_over(&origin, "new") && !takes_over(&origin, "a") && !takes_over(&origin, "b"));
        assert!(!takes_over(&Origin::default(), "new"));
    }
}
