//! `skiff volume list` and `skiff volume backups`.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;

use anyhow::{Context, Result};
use futures_util::StreamExt;
use serde::Serialize;
use serde_json::json;

use super::api::{self, Api, Detail};
use super::inventory::{self, Backup, Excluded, Inventory, LocalVolume, PARALLEL_NODES_MAX, Unanswered};
use super::text::{self, age, plain};
use super::{copies, undelete};
use skiff_admin::output::print;
use skiff_admin::sizes::bytes;
use skiff_admin::table::table;
use skiff_client::volumes::Volume;
use skiff_client::volumes::local::{named_node, path_of};
use skiff_config::status::Output;
use skiff_config::volume::{BackupsFlags, ListFlags};
use skiff_object::kind::{EVENT, NODE};
use skiff_object::time::human_duration;
use skiff_object::{Options, Reason, TreePath};
use skiff_volume_api::mirror::{self, Action, DeletedVolume, OldDirectory, Request};
use skiff_volume_api::relocation::{kept_directories, records};
use skiff_volume_api::replicated::{COPIES_DIR, Fate, Health, Replica, ReplicatedVolume, name_in};

const DEFAULT_DIR: &str = "/var/lib/skiff/storage";
const OLD_DIRECTORY_HELP: &str = "
To remove an old directory now, run on its node: rm -r $(realpath PATH)
To get its data back in place of the claim's present data:
  1. On its node, rename it, so that skiff does not erase it: mv PATH PATH.saved
  2. Stop the pods of the claim. If the volume is on another node: skiff volume move CLAIM --to NODE
     If that other node is gone, add --from-backup.
  3. Find the volume's directory DIR with: skiff volume list -o json
  4. On the node: mv DIR DIR.replaced && mv PATH.saved DIR
     If they are symbolic links, use what `realpath` prints for each.
";

/// A directory that belongs to no volume.
#[derive(Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct Orphan {
    node: String,
    path: String,
    note: String,
    /// Whether a move or a restore has left it.
    #[serde(skip)]
    is_old: bool,
    /// `None` if skiff does not erase it.
    #[serde(skip_serializing_if = "Option::is_none")]
    seconds_left: Option<u64>,
}

/// The directories that PersistentVolumes name.
#[derive(Default)]
struct Known {
    /// Nodes and paths. An empty node stands for all.
    used: Vec<(String, String)>,
    /// `NODE:PATH`, and the name of the volume that it was the directory of.
    kept: Vec<(String, String)>,
    /// `NAMESPACE/CLAIM` by the name of the volume.
    claims: HashMap<String, String>,
}

pub async fn volumes(flags: ListFlags) -> Result<()> {
    let api = Api::connect(&flags.api.kubeconfig).await?;
    let mut inventory = Inventory::read(&api, flags.api.scope()).await?;
    inventory.inspect(&api, Detail::Usage).await;
    for volume in &mut inventory.volumes {
        // During a handover, no node has the directory.
        let replicated = name_in(volume.path.as_ref()).and_then(|name| inventory.copies.find(name));
        volume.missing &= replicated.is_none_or(|it| inventory.copies.health(it) != Health::Recovering);
    }
    let orphans = match flags.api.namespace {
        None => find_orphans(&api, &mut inventory).await?,
        Some(_) => Vec::new(),
    };

    let Inventory { volumes, excluded, unanswered_nodes, .. } = &inventory;
    let replicated = volumes.iter().filter_map(|volume| inventory.replicated(volume));
    let replicated = Vec::from_iter(replicated.map(|volume| inventory.copies.row(volume)));
    if matches!(flags.output, Output::Json) {
        let describe = |it: &Excluded| json!({"namespace": it.claim.namespace, "claim": it.claim.name, "reason": it.why.to_string()});
        let excluded: Vec<_> = excluded.iter().map(describe).collect();
        let all = json!({
            "volumes": volumes, "replicated": replicated, "notBackedUp": excluded, "orphans": orphans,
            "unansweredNodes": unanswered_nodes,
        });
        return print(format!("{all:#}\n"));
    }

    let mut out = table::<LocalVolume>(
        volumes,
        &[
            ("NAMESPACE", |it| it.namespace.clone()),
            ("CLAIM", |it| it.claim.clone()),
            ("NODE", |it| if it.node.is_empty() { "-".into() } else { plain(&it.node) }),
            ("SIZE", |it| bytes(it.size_bytes)),
            ("USED", |it| if it.missing { "missing".into() } else { it.used_bytes.map_or("-".into(), bytes) }),
            ("LAST BACKUP", |it| {
                it.last_backup_time.map_or("never".into(), |time| format!("{} ago", age(Some(time), api::now())))
            }),
        ],
    );
    if !replicated.is_empty() {
        out += "\nReplicated volumes:\n";
        out += &copies::rows_as_text(&replicated);
    }
    if !excluded.is_empty() {
        out += "\n";
        out += &text::excluded(excluded);
    }
    if !orphans.is_empty() {
        out += "\nDirectories that belong to no volume:\n";
        out += &table::<Orphan>(
            &orphans,
            &[("NODE", |it| it.node.clone()), ("PATH", |it| plain(&it.path)), ("NOTE", |it| plain(&it.note))],
        );
    }
    if orphans.iter().any(|orphan| orphan.is_old) {
        out += OLD_DIRECTORY_HELP;
    }
    print(out + &text::unanswered(unanswered_nodes))
}

pub async fn backups(flags: BackupsFlags) -> Result<()> {
    let api = Api::connect(&flags.api.kubeconfig).await?;
    let claim = flags.claim.as_deref().map(|text| flags.api.named(text)).transpose()?;
    let namespace = claim.as_ref().map_or(flags.api.scope(), |claim| claim.namespace.as_str());

    let mut all = inventory::backups(&api, namespace).await?;
    all.retain(|backup| claim.as_ref().is_none_or(|claim| claim.name == backup.claim));
    all.sort_by_cached_key(|it| (it.namespace.clone(), it.claim.clone(), it.status.start_time));
    print(table::<Backup>(
        &all,
        &[
            ("NAMESPACE", |it| it.namespace.clone()),
            ("NAME", |it| it.name.clone()),
            ("CLAIM", |it| plain(&it.claim)),
            ("PHASE", |it| format!("{:?}", it.status.phase)),
            ("AGE", |it| age(it.status.start_time, api::now())),
            ("SIZE", |it| if it.status.bytes == 0 { "-".into() } else { bytes(it.status.bytes) }),
            ("CONSISTENCY", |it| it.status.consistency.map_or("-".into(), |kind| format!("{kind:?}"))),
            ("MESSAGE", |it| plain(&it.status.message)),
        ],
    ))
}

async fn find_orphans(api: &Api, inventory: &mut Inventory) -> Result<Vec<Orphan>> {
    let Some(objects) = &inventory.objects else { return Ok(Vec::new()) };
    let mut known = Known::of(objects);
    let mut orphans = Vec::new();
    for volume in &inventory.copies.volumes {
        let is_used = known.used.iter().any(|(_, path)| name_in(path.as_ref()) == Some(volume.name()));
        orphans.extend(volume.status.copies.iter().filter_map(|copy| Orphan::of_copy(volume, copy, is_used)));
        known.used.extend(volume.status.copies.iter().map(|copy| (copy.node.clone(), copy.path.clone())));
    }
    let nodes = match api.list(&NODE, "").await {
        Err(status) if status.is(Reason::Forbidden) => return Ok(Vec::new()),
        nodes => nodes.context("cannot list the nodes")?,
    };

    // Only the servers know all configured directories. What the leader has reported names those without a volume.
    let mut paths = reported_paths(api).await;
    paths
        .extend(inventory.volumes.iter().map(|volume| volume.path.clone()).filter(|it| name_in(it.as_ref()).is_none()));
    paths.extend(known.kept.iter().filter_map(|(place, _)| Some(place.split_once(':')?.1.to_owned())));
    let parents = paths.iter().filter_map(|path| Path::new(path).parent()?.to_str());
    let dirs: BTreeSet<&str> = parents.chain([DEFAULT_DIR]).collect();
    let dirs: Vec<String> =
        dirs.into_iter().map(str::to_owned).chain([format!("{DEFAULT_DIR}/{COPIES_DIR}")]).collect();
    let dirs = dirs.as_slice();

    let mut names: Vec<&str> = nodes.iter().map(|node| node.key().name()).collect();
    names.retain(|name| inventory.unanswered_nodes.iter().all(|silent| silent.node != *name));
    let asking = names.into_iter().map(|node| async move {
        // A node of the previous release does not know the question, and has none.
        (node, directories(api, node, dirs).await, undelete::on_node(api, node).await.unwrap_or_default())
    });
    let mut answers = futures_util::stream::iter(asking).buffered(PARALLEL_NODES_MAX);

    while let Some((node, answer, deleted)) = answers.next().await {
        orphans.extend(deleted.iter().map(|deleted| Orphan::of_deleted(node, deleted)));
        match answer {
            Ok((old, listed)) => {
                orphans.extend(old.iter().filter_map(|old| known.old(node, old)));
                orphans.extend(listed.into_iter().filter_map(|path| known.orphan(node, path)));
            }
            Err(error) => {
                inventory.unanswered_nodes.push(Unanswered { node: node.into(), error: format!("{error:#}") })
            }
        }
    }
    orphans.sort_by(|a, b| (&a.node, &a.path).cmp(&(&b.node, &b.path)));
    orphans.dedup();
    Ok(orphans)
}

/// The node's old directories, and the other directories in `dirs`.
async fn directories(api: &Api, node: &str, dirs: &[String]) -> Result<(Vec<OldDirectory>, Vec<String>)> {
    let mut listed = api.list_directories(node, dirs).await?;
    let old: Vec<OldDirectory> = api.ask(node, mirror::PATH, &Request::about("", Action::ListOld)).await?;
    listed.retain(|path| !old.iter().any(|old| Path::new(&old.path).starts_with(path)));
    Ok((old, listed))
}

/// The paths in the leader's Events about orphans. They are only hints where to look, so an error leaves none.
async fn reported_paths(api: &Api) -> Vec<String> {
    let options = Options { field_selector: "reason=OrphanedVolumeDirectory".into(), ..Options::default() };
    let events = api.client.list(&EVENT, "default", options).await.map(|list| list.items).unwrap_or_default();
    let messages: Vec<String> = events.iter().map(|event| event.tree().text("message").to_owned()).collect();
    messages.iter().flat_map(|text| text.split(' ')).filter(|word| word.starts_with('/')).map(str::to_owned).collect()
}

impl Orphan {
    fn of_deleted(node: &str, deleted: &DeletedVolume) -> Self {
        let OldDirectory { bytes: size, seconds_left, .. } = deleted.directory;
        let left = human_duration(i64::try_from(seconds_left).unwrap_or_default());
        let claim = undelete::claim_of(&deleted.volume);
        let note = format!("{}, erased in {left}; to get it back: skiff volume undelete {claim}", bytes(size));
        let path = deleted.directory.plain_path();
        Self { node: node.into(), path, note, is_old: false, seconds_left: Some(seconds_left) }
    }

    /// `is_used` says whether a PersistentVolume has `volume`.
    fn of_copy(volume: &ReplicatedVolume, copy: &Replica, is_used: bool) -> Option<Self> {
        let claim = &volume.spec.claim;
        let retirement = volume.spec.retirement.as_ref().filter(|_| copy.fate == Fate::Current);
        let fate = match (copy.fate, retirement) {
            (Fate::Kept, _) => "it was not chosen, and stays until you remove it".into(),
            (Fate::Replaced, _) => "erased when the volume has two current copies".into(),
            (Fate::Erased, _) if copy.report.message.is_empty() => "erased when its node runs".into(),
            (Fate::Erased, _) => format!("not erased yet: {}", copy.report.message),
            (Fate::Current, Some(it)) => {
                let left = human_duration(i64::try_from(it.seconds_left).unwrap_or_default());
                let undelete = it.volume.as_ref().map(|_| format!("; to get it back: skiff volume undelete {claim}"));
                format!("erased in {left}{}", undelete.unwrap_or_default())
            }
            (Fate::Current, None) if is_used || volume.spec.order.is_some() => return None,
            (Fate::Current, None) => format!("to erase it: skiff kubectl delete replicatedvolume {}", volume.name()),
        };
        let (node, path) = (copy.node.clone(), copy.path.clone());
        let note = format!("copy of {claim}, {}: {fate}", bytes(volume.status.bytes));
        Some(Self { node, path, note, is_old: false, seconds_left: retirement.map(|it| it.seconds_left) })
    }
}

impl Known {
    fn of(volumes: &[Volume]) -> Self {
        let mut known = Self::default();
        for volume in volumes {
            known.used.extend(path_of(volume).map(|path| (named_node(volume).unwrap_or_default(), path)));
            // With a damaged record, the directories of a move are listed, which erases nothing.
            let places = records(volume.meta()).unwrap_or_default().into_iter().flat_map(|it| [it.source, it.target]);
            known.used.extend(places.map(|place| (place.node.clone(), place.plain_path())));
            known
                .kept
                .extend(kept_directories(volume.meta()).into_iter().map(|place| (place, volume.name().to_owned())));
            if let Some(claim) = &volume.spec.claim_ref {
                known.claims.insert(volume.name().to_owned(), format!("{}/{}", claim.namespace, claim.name));
            }
        }
        known
    }

    fn is_used(&self, node: &str, path: &str) -> bool {
        let mut own = self.used.iter().filter(|(on, _)| on.is_empty() || on == node);
        own.any(|(_, used)| Path::new(used).starts_with(path))
    }

    fn old(&self, node: &str, old: &OldDirectory) -> Option<Orphan> {
        let path = Some(old.plain_path()).filter(|path| !self.is_used(node, path))?;
        let owner = self.claims.get(&old.volume).unwrap_or(&old.volume);
        let when = match i64::try_from(old.seconds_left) {
            Ok(seconds @ 1..) => format!("in {}, or when the disk runs short", human_duration(seconds)),
            _ => "once the volume's node confirms the new one".into(),
        };
        let note = format!("old directory of {owner}, {}: erased {when}", bytes(old.bytes));
        Some(Orphan { node: node.into(), path, note, is_old: true, seconds_left: Some(old.seconds_left) })
    }

    fn orphan(&self, node: &str, path: String) -> Option<Orphan> {
        if self.is_used(node, &path) {
            return None;
        }

        let place = format!("{node}:{path}");
        let name = path.rsplit('/').next().unwrap_or_default();
        let parts: Vec<&str> = name.split('_').collect();
        let kept = self.kept.iter().find(|(kept, _)| *kept == place);
        let note = match (kept, parts.as_slice()) {
            (Some((_, volume)), _) => format!("kept by a move or restore of volume {volume}"),
            // An administrator may keep other things on that disk.
            _ if !name.starts_with("pvc-") => return None,
            (None, [_, .., namespace, claim]) => format!("was made for the claim {namespace}/{claim}"),
            (None, _) => String::new(),
        };
        Some(Orphan { node: node.into(), path, note, is_old: kept.is_some(), seconds_left: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_an_orphan_unless_a_volume_of_its_node_has_it() {
        let known = Known {
            used: vec![("a".into(), "/s/pvc-1_shop_db".into())],
            kept: vec![("a:/s/old".into(), "pvc-1".into())],
            ..Known::default()
        };
        let note = |node: &str, path: &str| known.orphan(node, path.into()).map(|orphan| orphan.note);

        assert_eq!(note("a", "/s/pvc-1_shop_db"), None);
        assert_eq!(note("a", "/s/photos"), None);
        assert_eq!(note("b", "/s/pvc-1_shop_db").unwrap(), "was made for the claim shop/db");
        assert_eq!(note("a", "/s/old").unwrap(), "kept by a move or restore of volume pvc-1");
    }
}
