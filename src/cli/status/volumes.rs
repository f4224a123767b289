//! The problems of local volumes: their backups, their moves and restores, and lost directories. Pure.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

use super::backups::{self, Completed};
use super::replicated;
use super::report::{Problem, Published};
use super::sole_copies::{self, Backups};
use skiff_client::ObjectView;
use skiff_client::volumes::local::{is_provisioned, named_node, path_of};
use skiff_client::volumes::matching::is_reachable;
use skiff_client::volumes::{Claim, Volume};
use skiff_object::view::Node;
use skiff_object::{ObjectRef, Timestamp};
use skiff_volume_api::backups::{RelocationPhase, VOLUME_MOVE, VolumeMove};
use skiff_volume_api::replicated::name_of;

const PROBLEMS_MAX: usize = 20;
/// Nodes and tenants write messages.
const MESSAGE_CHARS_MAX: usize = 500;
const FAILURE_SHOWN_SECS: i64 = 24 * 3600;
const STUCK_AFTER_SECS: i64 = 15 * 60;

#[derive(Default)]
pub struct Objects {
    pub volumes: Vec<ObjectRef>,
    pub claims: Vec<ObjectRef>,
    pub backups: Vec<ObjectRef>,
    /// VolumeMoves and VolumeRestores.
    pub requests: Vec<ObjectRef>,
    pub nodes: Vec<ObjectRef>,
    pub replicated: Vec<ObjectRef>,
    pub classes: Vec<ObjectRef>,
}

/// Reads every volume, so it may take long.
pub fn problems(objects: &Objects, backups: &Backups, now: Timestamp) -> Vec<Problem> {
    let volumes = objects.volumes.iter().filter_map(Volume::new);
    let volumes: Vec<Volume> =
        volumes.filter(|volume| path_of(volume).is_some() && volume.status.phase == "Bound").collect();
    if volumes.is_empty() && objects.replicated.is_empty() {
        return Vec::new();
    }
    let nodes: HashMap<&str, &ObjectRef> = objects.nodes.iter().map(|node| (node.key().name(), node)).collect();
    let in_service: Vec<ObjectView<Node>> =
        objects.nodes.iter().filter_map(ObjectView::<Node>::new).filter(|node| !node.is_out_of_service()).collect();
    let published = Vec::from_iter(in_service.iter().filter_map(|node| Some((node, Published::by(node)?))));
    let claims: HashMap<&str, &ObjectRef> = objects.claims.iter().map(|claim| (claim.meta().uid(), claim)).collect();
    let completed = Completed::of(&objects.backups);

    let mut found = Vec::new();
    let mut bound = Vec::new();
    for volume in &volumes {
        let Some(claim) = &volume.spec.claim_ref else { continue };
        let name = format!("{}/{}", claim.namespace, claim.name);
        let mut own = Vec::new();

        let is_lost = |node: &String| nodes.get(node.as_str()).is_none_or(|it| it.view::<Node>().is_out_of_service());
        // A restore changes the path, which ends the problem.
        let path = PathBuf::from(path_of(volume).unwrap_or_default());
        let is_missing =
            published.iter().any(|(node, it)| it.missing_directories.contains(&path) && is_reachable(volume, node));
        // The affinity of a migrated volume may name a host name that is not the node's name.
        let has_node = || in_service.iter().any(|node| is_reachable(volume, node));
        let is_local = is_provisioned(volume) && name_of(volume).is_none();
        if let Some(node) = named_node(volume).filter(|node| is_local && is_lost(node) && !has_node()) {
            let message = format!("the volume of claim {name} is on node {node}, which is gone or out of service");
            let remedy = format!("Bring the node back, or run `skiff volume move --all-from {node} --from-backup`.");
            own.push(Problem::error("VolumeLost", message, remedy));
        } else if is_local && is_missing {
            let remedy = "Mount its disk, or run `skiff volume restore --missing`. If the volume was moved, first look for its \
                          old directory with `skiff volume list`.";
            own.push(Problem::error("VolumeLost", format!("the directory of claim {name} is missing"), remedy));
        }

        let claim = claims.get(volume.claim_uid()).and_then(|claim| Claim::new(claim));
        if let Some(claim) = claim.as_ref().filter(|_| *backups != Backups::Off) {
            own.extend(backups::problems(claim, volume, &completed, now));
        }
        bound.extend(claim.map(|claim| (claim, volume)));
        found.extend(own.into_iter().map(|problem| problem.about("claim", &name)));
    }
    found.extend(replicated::problems(objects, &bound, now));
    found.extend(of_requests(&objects.requests, now));

    if found.len() > PROBLEMS_MAX {
        found.sort_by_key(|problem| problem.severity);
        let rest = found.split_off(PROBLEMS_MAX);
        let message = format!("volumes have {} more problems", rest.len());
        let more = Problem::error("MoreProblems", message, "Run `skiff volume list`.");
        found.push(Problem { severity: rest[0].severity, ..more });
    }
    found.extend(sole_copies::problems(&bound, backups, now));
    found
}

/// Only the newest request of a claim counts.
fn of_requests(requests: &[ObjectRef], now: Timestamp) -> Vec<Problem> {
    // A VolumeRestore has the same fields, as far as they are used here.
    let mut all: Vec<_> = requests.iter().filter_map(|object| Some((object, VolumeMove::read(object).ok()?))).collect();
    all.sort_by_key(|(object, _)| object.meta().creation_timestamp);
    let claim_of = |object: &ObjectRef, it: &VolumeMove| {
        format!("{}/{}", object.key().namespace(), shortened(&it.spec.claim_name))
    };
    let newest: BTreeMap<String, _> =
        all.into_iter().map(|(object, it)| (claim_of(object, &it), (object, it.status))).collect();

    let mut found = Vec::new();
    for (claim, (object, status)) in newest {
        let key = object.key();
        let (what, reason) = if VOLUME_MOVE.is(key.resource()) { ("move", "Move") } else { ("restore", "Restore") };
        let age_secs = now.secs_since(status.completion_time.or(object.meta().creation_timestamp).unwrap_or(now));
        let why = shortened(&status.message);
        let delete = format!("`skiff kubectl -n {} delete volume{what} {}`", key.namespace(), key.name());

        let problem = match status.phase {
            RelocationPhase::Failed if age_secs < FAILURE_SHOWN_SECS => Problem::warning(
                &format!("Volume{reason}Failed"),
                format!("the {what} of claim {claim} failed: {why}"),
                format!("Correct that and repeat it, or end this warning with {delete}."),
            ),
            RelocationPhase::Failed | RelocationPhase::Completed => continue,
            // A long copy has no message.
            _ if age_secs > STUCK_AFTER_SECS && !why.is_empty() => Problem::warning(
                &format!("Volume{reason}Stuck"),
                format!("the {what} of claim {claim} waits: {why}"),
                format!("Correct that, or cancel it with {delete}."),
            ),
            _ => continue,
        };
        found.push(problem.about("claim", &claim));
    }
    found
}

pub fn shortened(text: &str) -> String {
    text.chars().take(MESSAGE_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::report::NODE_HEALTH;
    use skiff_client::volumes::PROVISIONED_BY;
    use skiff_client::volumes::local::PROVISIONER;
    use skiff_object::{Key, Object, Revision};
    use skiff_volume_api::backups::{BACKUP_STATE, FREEZE_TIMEOUT, SCHEDULE, VOLUME_BACKUP};

    const ON: Backups = Backups::On { has_schedule: true, on_disk_of: None };

    fn object(key: &str, tree: Value) -> ObjectRef {
        Object::new(Key::parse(key).unwrap(), Revision(1), tree.to_string().into())
    }

    fn claim(annotations: Value) -> ObjectRef {
        object("persistentvolumeclaims/shop/db", json!({"metadata": {"uid": "u1", "annotations": annotations}}))
    }

    fn cluster(state: Value) -> Objects {
        let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["a"]}]});
        let volume = json!({
            "metadata": {"annotations": {PROVISIONED_BY: PROVISIONER, BACKUP_STATE: state.to_string()}},
            "spec": {
                "local": {"path": "/s/v"},
                "claimRef": {"namespace": "shop", "name": "db", "uid": "u1"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            },
            "status": {"phase": "Bound"},
        });
        let volumes = vec![object("persistentvolumes//v", volume)];
        let claims = vec![claim(json!({}))];
        Objects { volumes, claims, nodes: vec![object("nodes//a", json!({}))], ..Objects::default() }
    }

    /// One hour after the epoch.
    fn reasons(objects: &Objects, backups: Backups) -> String {
        let found = problems(objects, &backups, Timestamp::from_secs(3600));
        found.iter().map(|problem| problem.reason.as_str()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn failed_and_overdue_backups_count_while_backups_are_on() {
        assert_eq!(reasons(&cluster(json!({"overdueTime": "1970-01-01T02:00:00Z"})), ON), "");
        assert_eq!(reasons(&cluster(json!({"overdueTime": "1970-01-01T00:30:00Z"})), ON), "BackupOverdue");

        let failing = cluster(json!({"backupError": "x", "repositoryError": "y"}));
        assert_eq!(reasons(&failing, ON), "BackupFailed BackupRepositoryError");
        assert_eq!(reasons(&failing, Backups::Off), "ClaimsNotBackedUp");
    }

    #[test]
    fn a_backup_that_is_weaker_than_asked_for_is_a_problem() {
        let time = "1970-01-01T00:30:00Z";
        let live = || cluster(json!({"consistency": "Live", "lastBackupTime": time}));
        assert_eq!(reasons(&live(), ON), "BackupInconsistent");
        let never_frozen = vec![claim(json!({FREEZE_TIMEOUT: "0s"}))];
        assert_eq!(reasons(&Objects { claims: never_frozen, ..live() }, ON), "");

        let status = json!({"phase": "Completed", "repository": "c1/shop/db_u1", "startTime": time, "message": "x"});
        let backup =
            Object::new(VOLUME_BACKUP.key("shop", "b"), Revision(1), json!({"status": status}).to_string().into());
        let frozen = cluster(json!({"consistency": "Frozen", "lastBackupTime": time}));
        assert_eq!(reasons(&Objects { backups: vec![backup], ..frozen }, ON), "BackupWarning");
    }

    #[test]
    fn a_volume_that_backups_cannot_cover_is_named_until_its_owner_declines_them() {
        let spec = json!({"local": {"path": "/s/v"}, "claimRef": {"namespace": "shop", "name": "db", "uid": "u1"}});
        let volume = object("persistentvolumes//v", json!({"spec": spec, "status": {"phase": "Bound"}}));
        let mut objects = Objects { volumes: vec![volume], ..cluster(json!({})) };
        assert_eq!(reasons(&objects, ON), "VolumeNotBackedUp");
        assert_eq!(reasons(&objects, Backups::Off), "ClaimsNotBackedUp");

        objects.claims = vec![claim(json!({SCHEDULE: "never"}))];
        assert_eq!(reasons(&objects, ON), "");
    }

    #[test]
    fn data_that_no_other_machine_has_is_a_warning_until_its_owner_declines_backups() {
        let unscheduled = || Backups::On { has_schedule: false, on_disk_of: None };
        let on_disk_of = |node: &str| Backups::On { has_schedule: true, on_disk_of: Some(node.into()) };
        let all = |objects: &Objects| {
            [Backups::Off, unscheduled(), on_disk_of("a"), on_disk_of("b")].map(|backups| reasons(objects, backups))
        };
        let with_schedule = |text: &str| Objects { claims: vec![claim(json!({SCHEDULE: text}))], ..cluster(json!({})) };

        assert_eq!(all(&cluster(json!({}))), ["ClaimsNotBackedUp", "ClaimsNotBackedUp", "DestinationOnOwnDisk", ""]);
        assert_eq!(all(&with_schedule("@daily")), ["ClaimsNotBackedUp", "", "DestinationOnOwnDisk", ""]);
        assert_eq!(all(&with_schedule("never")), ["", "", "", ""]);

        let saved_at = |time: &str| reasons(&cluster(json!({"lastBackupTime": time})), unscheduled());
        assert_eq!([saved_at("1969-12-30T00:00:00Z"), saved_at("1969-12-01T00:00:00Z")], ["", "ClaimsNotBackedUp"]);
    }

    #[test]
    fn a_volume_is_lost_with_its_node_or_while_a_pod_lacks_its_directory() {
        assert_eq!(reasons(&Objects { nodes: Vec::new(), ..cluster(json!({})) }, ON), "VolumeLost");
        let renamed = object("nodes//b", json!({"metadata": {"labels": {"kubernetes.io/hostname": "a"}}}));
        assert_eq!(reasons(&Objects { nodes: vec![renamed], ..cluster(json!({})) }, ON), "");

        let missing_on = |node: &str, path: &str| {
            let published = json!({"version": "", "problems": [], "missingDirectories": [path]}).to_string();
            let mut objects = cluster(json!({}));
            let metadata = json!({"labels": {"kubernetes.io/hostname": node}, "annotations": {NODE_HEALTH: published}});
            objects.nodes.push(object("nodes//other", json!({"metadata": metadata})));
            reasons(&objects, ON)
        };
        assert_eq!(missing_on("a", "/s/v"), "VolumeLost");
        assert_eq!([missing_on("a", "/s/before-a-restore"), missing_on("b", "/s/v")], ["", ""]);
    }

    #[test]
    fn the_newest_move_of_a_claim_counts() {
        let mut objects = cluster(json!({}));
        let mut add = |minute: u32, phase: &str, message: &str| {
            let metadata = json!({"creationTimestamp": format!("1970-01-01T00:{minute}:00Z")});
            let tree = json!({"metadata": metadata, "spec": {"claimName": "db"}, "status": {"phase": phase, "message": message}});
            objects.requests.push(Object::new(VOLUME_MOVE.key("shop", "m"), Revision(1), tree.to_string().into()));
            reasons(&objects, ON)
        };
        assert_eq!(add(10, "Failed", "no room"), "VolumeMoveFailed");
        assert_eq!(add(11, "Copying", ""), "");
        assert_eq!(add(12, "Pending", "node b is not ready"), "VolumeMoveStuck");
    }
}
