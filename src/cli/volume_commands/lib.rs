//! `skiff volume`, `skiff restore` and `skiff node remove`.
//!
//! `skiff volume` only reads and creates API objects, with the rights of its kubeconfig. The leader does the work, so an
//! operation goes on without the command.

mod api;
mod choose;
mod copies;
mod ephemeral;
mod inventory;
mod list;
mod liveness;
pub mod lost_node;
mod operation;
mod restic_env;
pub mod site;
mod snapshots;
mod source;
mod text;
mod undelete;

use std::io::IsTerminal;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};

use api::Api;
use inventory::{Backup, Inventory, LocalVolume};
use operation::Request;
use skiff_admin::output::print;
use skiff_client::identity::Identity;
use skiff_config::values::DnsName;
use skiff_config::volume::{
    BackupFlags, ConvertFlags, ForgetFlags, MoveFlags, Named, RestoreFlags, VolumeCommand, VolumeKind, WaitFlag,
    YesFlag,
};
use skiff_object::PatchKind;
use skiff_object::kind::CONFIG_MAP;
use skiff_object::kind::PERSISTENT_VOLUME_CLAIM;
use skiff_object::tree::json;
use skiff_volume_api::backups::{MoveSpec, RestoreSpec, VOLUME_BACKUP};
use skiff_volume_api::coverage::Exclusion;
use skiff_volume_api::newest::DEFAULT_BACKUP;
use skiff_volume_api::replicated::{REPLICATED_VOLUME, STAYS_LOCAL};

const FORGET_TIMEOUT: Duration = Duration::from_secs(600);

pub async fn run(command: VolumeCommand) -> Result<()> {
    match command {
        VolumeCommand::List(flags) => list::volumes(flags).await,
        VolumeCommand::Backups(flags) => list::backups(flags).await,
        VolumeCommand::Backup(flags) => back_up(flags).await,
        VolumeCommand::Restore(flags) => restore(flags).await,
        VolumeCommand::Move(flags) => move_volumes(flags).await,
        VolumeCommand::Convert(flags) => convert(flags).await,
        VolumeCommand::Choose(flags) => choose::run(flags).await,
        VolumeCommand::Undelete(flags) => undelete::run(flags).await,
        VolumeCommand::Forget(flags) => forget(flags).await,
        VolumeCommand::ResticEnv(flags) => restic_env::run(*flags).await,
    }
}

async fn back_up(flags: BackupFlags) -> Result<()> {
    let api = Api::connect(&flags.api.kubeconfig).await?;
    let mut claims = flags.claims.iter().map(|text| flags.api.named(text)).collect::<Result<Vec<_>>>()?;
    check_claims(&api, &claims).await?;

    if flags.all {
        let inventory = Inventory::read(&api, flags.api.scope()).await?;
        claims = inventory.volumes.iter().map(LocalVolume::named).collect();
        claims.retain(|claim| inventory.exclusion(claim).is_none());
        print(text::excluded(&inventory.excluded))?;
    }
    execute(&api, claims.iter().map(Request::backup).collect(), &flags.wait).await
}

async fn restore(flags: RestoreFlags) -> Result<()> {
    let api = Api::connect(&flags.api.kubeconfig).await?;
    let Some(claim) = &flags.claim else { return restore_missing(&api, &flags).await };
    let claim = flags.api.named(claim)?;

    let (backup_name, flag) = announce_source(&api, &claim, &or_empty(flags.backup.as_ref())).await?;
    let fate = if flags.keep_old_data { "is kept on its node" } else { "is erased within a day" };
    confirm(&format!("The pods of {claim} are restarted, and its present data {fate}."), &flags.confirm)?;

    let spec = RestoreSpec { backup_name, keep_old_data: flags.keep_old_data, ..RestoreSpec::default() };
    execute(&api, vec![Request::restore(&claim, spec).with_flag(flag)], &flags.wait).await
}

async fn restore_missing(api: &Api, flags: &RestoreFlags) -> Result<()> {
    let mut inventory = Inventory::read(api, flags.api.scope()).await?;
    inventory.require_volumes()?;
    inventory.inspect(api, api::Detail::Existence).await;
    eprint!("{}", text::unanswered(&inventory.unanswered_nodes));

    let mut requests = Vec::new();
    for volume in inventory.volumes.iter().filter(|volume| volume.missing) {
        if volume.is_ephemeral {
            ephemeral::renew(api, &volume.named()).await?;
        } else {
            requests.push(Request::restore_if_missing(&volume.named()));
        }
    }
    execute(api, requests, &flags.wait).await?;
    ensure!(inventory.unanswered_nodes.is_empty(), "the volumes of nodes that do not answer were not checked");
    Ok(())
}

async fn move_volumes(flags: MoveFlags) -> Result<()> {
    let api = Api::connect(&flags.api.kubeconfig).await?;
    let mut claims = flags.claims.iter().map(|text| flags.api.named(text)).collect::<Result<Vec<_>>>()?;
    ensure!(flags.backup.is_none() || claims.len() == 1, "--backup is for one claim");
    check_claims(&api, &claims).await?;

    let mut standbys = Vec::new();
    if let Some(DnsName(node)) = &flags.all_from {
        let inventory = Inventory::read(&api, flags.api.scope()).await?;
        inventory.require_volumes()?;
        // A lost standby is replaced without a request.
        let has_standby_there = |volume: &&LocalVolume| volume.standby_node == *node && !flags.from_backup;
        standbys.extend(inventory.volumes.iter().filter(has_standby_there).map(LocalVolume::named));
        for volume in inventory.on(node) {
            if volume.is_ephemeral {
                print(format!("{}: not moved: {}\n", volume.named(), Exclusion::Ephemeral))?;
            } else {
                claims.push(volume.named());
            }
        }
        // A misspelled name must not look like an emptied node.
        ensure!(!claims.is_empty() || api.node(node).await?.is_some(), "there is no node {node}");
    }

    let spec = MoveSpec {
        node_name: or_empty(flags.to.as_ref()),
        node_path: flags.path.clone().unwrap_or_default(),
        from_backup: flags.from_backup,
        backup_name: or_empty(flags.backup.as_ref()),
        away_from: or_empty(flags.all_from.as_ref().filter(|_| !flags.from_backup)),
        ..MoveSpec::default()
    };
    // Their pods stay where they are.
    let of_standby = MoveSpec { away_from: spec.away_from.clone(), ..MoveSpec::default() };
    let mut requests = Vec::from_iter(standbys.iter().map(|claim| Request::moving(claim, of_standby.clone())));
    for claim in &claims {
        let mut spec = spec.clone();
        let mut flag = None;
        if flags.from_backup {
            (spec.backup_name, flag) = announce_source(&api, claim, &spec.backup_name).await?;
        }
        requests.push(Request::moving(claim, spec).with_flag(flag));
    }

    if flags.from_backup && !claims.is_empty() {
        confirm("What was written after a backup is missing on the new node.", &flags.confirm)?;
    }
    execute(&api, requests, &flags.wait).await
}

async fn convert(flags: ConvertFlags) -> Result<()> {
    let api = Api::connect(&flags.api.kubeconfig).await?;
    let claims = flags.claims.iter().map(|text| flags.api.named(text)).collect::<Result<Vec<_>>>()?;
    check_claims(&api, &claims).await?;

    // An older server would drop the switch from the request, and move the volume instead.
    let known = api.list(&REPLICATED_VOLUME, "").await.err().is_none_or(|status| status.code() != 404);
    ensure!(known, "the cluster has no replicated volumes: upgrade its servers");

    let is_replicated = flags.to == VolumeKind::Replicated;
    let mark =
        json!({"metadata": {"annotations": {STAYS_LOCAL: if is_replicated { json!(null) } else { json!("true") }}}});
    for claim in &claims {
        let key = PERSISTENT_VOLUME_CLAIM.key(&claim.namespace, &claim.name);
        api.client.patch(&PERSISTENT_VOLUME_CLAIM, &key, "", PatchKind::Merge, &mark).await?;
    }

    let mut requests = Vec::new();
    for claim in &claims {
        // With the present node, an older leader finds nothing to do.
        let volume = Inventory::read(&api, &claim.namespace).await?.volumes.into_iter().find(|it| it.named() == *claim);
        let node_name = volume.map(|volume| volume.node).unwrap_or_default();
        requests.push(Request::moving(
            claim,
            MoveSpec { node_name, replicated: Some(is_replicated), ..MoveSpec::default() },
        ));
    }
    execute(&api, requests, &flags.wait).await
}

async fn forget(flags: ForgetFlags) -> Result<()> {
    let api = Api::connect(&flags.api.kubeconfig).await?;
    let named = flags.api.named(&flags.backup)?;
    let object = api.client.get(&VOLUME_BACKUP, &named.namespace, &named.name).await?;
    let backup = Backup::read(&object).with_context(|| format!("cannot read the backup {named}"))?;
    let age = text::age(backup.status.start_time, api::now());
    let others = if backup.is_foreign {
        ", also for the other copy of this cluster that has made it"
    } else if may_be_inherited(&api, &backup).await {
        ", also for any other copy of this cluster that still runs"
    } else {
        ""
    };
    confirm(
        &format!("The backup {named} of the claim {} (age: {age}) is erased{others}.", text::plain(&backup.claim)),
        &flags.confirm,
    )?;

    // With the UID, the patch fails for another object of that name.
    let patch = json!({"metadata": {"uid": object.meta().uid()}, "spec": {"forget": true}});
    api.client.patch(&VOLUME_BACKUP, object.key(), "", PatchKind::Merge, &patch).await?;
    if flags.wait.no_wait {
        return print(format!("{named} will be erased\n"));
    }

    let erased = async {
        while !matches!(api.find(&VOLUME_BACKUP, &named).await, Ok(None)) {
            tokio::time::sleep(api::POLL_INTERVAL).await;
        }
    };
    let late = "the backup is not erased yet, but stays marked for it: see `skiff status`";
    tokio::time::timeout(FORGET_TIMEOUT, erased).await.context(late)?;
    print(format!("{named} is erased\n"))
}

/// Whether the backup is from before a restore of this cluster. A user who may not read the record gets the warning too.
async fn may_be_inherited(api: &Api, backup: &Backup) -> bool {
    let key = Identity::record_key();
    match api.client.find(&CONFIG_MAP, key.namespace(), key.name()).await {
        Ok(record) => record.is_some_and(|it| Identity::read(it.meta()).incarnation() != backup.provenance.incarnation),
        Err(_) => true,
    }
}

/// Fails before anything has begun if a claim does not exist.
async fn check_claims(api: &Api, claims: &[Named]) -> Result<()> {
    for claim in claims {
        api.client
            .get(&PERSISTENT_VOLUME_CLAIM, &claim.namespace, &claim.name)
            .await
            .with_context(|| claim.to_string())?;
    }
    Ok(())
}

/// Says which backup a restore will take, and returns its name for the request, so that the leader takes no other. An
/// empty `name` asks for the default, and the request then gets the returned flag.
async fn announce_source(api: &Api, named: &Named, name: &str) -> Result<(String, Option<&'static str>)> {
    let claim = api.claim(named).await?;
    let backups = inventory::backups(api, &named.namespace).await?;
    let now = api::now();

    let chosen = source::choose(&backups, &claim, name, now).map_err(|doubt| anyhow!("{named}: {doubt}"))?;
    let Some(backup) = chosen else {
        ensure!(name.is_empty(), "the namespace {} has no completed backup {name}", named.namespace);
        // Objects lag behind the repository after the restore of a snapshot.
        print(format!("{named}: no backup is listed; the newest in its repository is used, if there is one\n"))?;
        return Ok((String::new(), None));
    };

    let of = if backup.claim == named.name {
        String::new()
    } else {
        format!(" of the claim {}", text::plain(&backup.claim))
    };
    print(format!("{named}: the backup {}{of} has {}\n", backup.name, text::data_age(backup.status.start_time, now)))?;
    print(text::warnings(named, &source::caveats(backup, &backups, &claim, now)))?;
    Ok((backup.name.clone(), name.is_empty().then_some(DEFAULT_BACKUP)))
}

fn confirm(consequence: &str, flag: &YesFlag) -> Result<()> {
    if flag.yes {
        return Ok(());
    }
    ensure!(std::io::stdin().is_terminal(), "{consequence} Set --yes to confirm that");

    eprint!("{consequence} Continue? [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    if !matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes") {
        bail!("nothing was changed");
    }
    Ok(())
}

async fn execute(api: &Api, requests: Vec<Request>, wait: &WaitFlag) -> Result<()> {
    if requests.is_empty() {
        return print("no volume needs this\n");
    }
    let operations = operation::start(api, requests).await?;
    if wait.no_wait {
        return Ok(());
    }
    let failed = operation::follow(api, operations).await?;
    ensure!(failed.is_empty(), "failed for {}", text::joined(&failed));
    Ok(())
}

fn or_empty(name: Option<&DnsName>) -> String {
    name.map(|name| name.0.clone()).unwrap_or_default()
}
