//! Why a PersistentVolumeClaim has no volume or does not grow, and why a VolumeSnapshot is not taken.

use crate::problem::Problem;
use crate::reader::{FAILURE_GRACE_SECS, Lookup, Reader, SLOW_GRACE_SECS, kubectl, mentions};
use crate::selectors::selector_at;
use skiff_object::kind::{CSI_DRIVER, PERSISTENT_VOLUME, STORAGE_CLASS};
use skiff_object::{Kind, ObjectRef, Quantity, Tree, TreePath};

pub static VOLUME_SNAPSHOT: Kind =
    Kind::fixed("snapshot.storage.k8s.io", "v1", "VolumeSnapshot", "volumesnapshots", true);

const REQUEST: &str = "spec.resources.requests.storage";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
const LONGHORN_DRIVER: &str = "driver.longhorn.io";

pub fn problem(reader: &Reader<'_>, claim: &ObjectRef) -> Option<Problem> {
    let age_secs = reader.age_secs(claim);
    if age_secs < FAILURE_GRACE_SECS || !reader.may_scan(claim) || mentions(claim, r#""phase":"Bound""#) {
        return None;
    }

    let tree = reader.tree(claim);
    if tree.text("status.phase") == "Lost" {
        let message = format!("its volume {} is gone", tree.text("spec.volumeName"));
        let remedy = "Create the PersistentVolume again, or restore the claim from a backup.";
        return Some(Problem::new("ClaimLost", claim, &message, remedy));
    }

    let name = tree.text("spec.storageClassName");
    let class = reader.find(&STORAGE_CLASS, "", name);
    let events = reader.events(claim);
    let why = events.first().map_or("", |event| event.message.as_str());

    // Without a provisioner, the claim needs a volume that exists.
    let is_static = class.found().is_none_or(|it| reader.may_scan(it) && mentions(it, "kubernetes.io/no-provisioner"));
    if is_static && let Some(problem) = of_unfit_volume(reader, claim, &tree) {
        return Some(problem);
    }

    // A tenant may not list the classes, but the controller tells.
    let is_missing = match class {
        Lookup::Found(_) => false,
        Lookup::Missing => !name.is_empty(),
        Lookup::Unknown => why.starts_with("storageclass") && why.ends_with("not found"),
    };
    let is_for_longhorn = match class.found() {
        Some(class) => reader.tree(class).text("provisioner") == LONGHORN_DRIVER,
        None => is_missing && name == "longhorn",
    };
    if is_for_longhorn && matches!(reader.find(&CSI_DRIVER, "", LONGHORN_DRIVER), Lookup::Missing) {
        return Some(without_longhorn(claim, name));
    }
    if is_missing {
        let remedy = "For a new, empty volume, create the claim again with a class of `skiff kubectl get storageclass`. \
                      For existing data, it needs an available PersistentVolume of this class.";
        let message = format!("the StorageClass {name} does not exist");
        return Some(Problem::new("StorageClassMissing", claim, &message, remedy));
    }

    // A copy or a restore takes as long as its data needs.
    let has_failed = events.first().is_some_and(|event| event.is_warning);
    if !has_failed && (tree.has("spec.dataSource") || tree.has("spec.dataSourceRef")) {
        return None;
    }

    // A claim that waits for its first pod is as it should be.
    let binds_at_once = class.found().is_some_and(|class| reader.tree(class).text("volumeBindingMode") == "Immediate");
    let is_due = name.is_empty() || binds_at_once || has_failed || claim.meta().annotation(SELECTED_NODE).is_some();
    let message = format!("it has no volume. {why}");
    let remedy = if has_failed {
        "Correct what the message names. To change the claim itself, create it again."
    } else {
        "Check the provisioner of its StorageClass, or create a PersistentVolume that fits."
    };
    (is_due && age_secs >= SLOW_GRACE_SECS).then(|| Problem::new("ClaimUnbound", claim, &message, remedy))
}

fn without_longhorn(claim: &ObjectRef, class: &str) -> Problem {
    let object = format!(
        r#"{{"apiVersion":"storage.k8s.io/v1","kind":"StorageClass","metadata":{{"name":"{class}"}},"provisioner":"volume.skiff.io/replicated","volumeBindingMode":"WaitForFirstConsumer","allowVolumeExpansion":true}}"#
    );
    let remedy =
        format!("To give such claims replicated volumes, run `echo '{object}' | skiff kubectl replace --force -f -`.");
    Problem::new(
        "LonghornMissing",
        claim,
        &format!("its StorageClass {class} is for Longhorn, which does not run"),
        &remedy,
    )
}

/// A volume that was probably meant for the claim, unless another one fits.
fn of_unfit_volume(reader: &Reader<'_>, claim: &ObjectRef, tree: &Tree) -> Option<Problem> {
    let wanted_name = tree.text("spec.volumeName");
    let mut found = None;
    for volume in reader.list(&PERSISTENT_VOLUME, "")? {
        let is_named = volume.key().name() == wanted_name;
        if !is_named && (!wanted_name.is_empty() || !reader.may_scan(volume) || mentions(volume, r#""phase":"Bound""#))
        {
            continue;
        }

        let volume_tree = reader.tree(volume);
        if is_named || volume_tree.text("spec.storageClassName") == tree.text("spec.storageClassName") {
            let misfit = misfit(volume, &volume_tree, claim, tree)?;
            let was_its_own = volume_tree.text("spec.claimRef.name") == claim.key().name();
            if found.is_none() || was_its_own {
                found = Some(misfit);
            }
        }
    }
    Some(found?.behind(claim, "it has no volume"))
}

fn misfit(volume: &ObjectRef, offered: &Tree, claim: &ObjectRef, wanted: &Tree) -> Option<Problem> {
    let holder = format!("{}/{}", offered.text("spec.claimRef.namespace"), offered.text("spec.claimRef.name"));
    let is_own = holder == format!("{}/{}", claim.key().namespace(), claim.key().name());
    let differs = |path: &str| offered.text(path) != wanted.text(path);
    let modes = offered.items("spec.accessModes");
    let missing_mode = wanted.items("spec.accessModes").iter().find(|mode| !modes.contains(mode));
    let labels = &volume.meta().labels;
    let message = if offered.has("spec.claimRef") && !is_own {
        format!("it is reserved for the claim {holder}, also if that was deleted")
    } else if differs("spec.storageClassName") {
        format!(
            "its class is {:?}, not {:?}",
            offered.text("spec.storageClassName"),
            wanted.text("spec.storageClassName")
        )
    } else if bytes(offered, "spec.capacity.storage") < bytes(wanted, REQUEST) {
        format!("it has {}, and the claim asks for {}", offered.text("spec.capacity.storage"), wanted.text(REQUEST))
    } else if let Some(mode) = missing_mode {
        format!("it lacks the access mode {}", mode.as_str().unwrap_or_default())
    } else if differs("spec.volumeMode") {
        format!("its `volumeMode` is {}", offered.text("spec.volumeMode"))
    } else if offered.text("status.phase") == "Released" {
        return Some(released(volume));
    } else {
        let selector = selector_at(wanted, "spec.selector").filter(|selector| !selector.matches(labels))?;
        format!("it lacks the labels {}", selector.to_query())
    };
    let remedy = "Create the claim again so that it fits this volume, or create another volume for it.";
    Some(Problem::new("VolumeDoesNotFit", volume, &message, remedy))
}

/// The remedy leaves the name in `claimRef`, so that no other claim can take the data.
fn released(volume: &ObjectRef) -> Problem {
    let message = "it keeps the data of an earlier claim of this name, and is not given to a new one by itself";
    let fields = r#"{"spec":{"claimRef":{"uid":null,"resourceVersion":null}}}"#;
    let patch = kubectl(volume, &format!("patch pv {} -p '{fields}'", volume.key().name()));
    Problem::new("VolumeReleased", volume, message, &format!("If this claim should have that data, run {patch}."))
}

/// For a bound claim. Growing may wait for a pod, so only a warning makes it a problem.
pub fn of_growth(reader: &Reader<'_>, claim: &ObjectRef) -> Option<Problem> {
    let warning = reader.events(claim).into_iter().next().filter(|event| event.is_warning)?;
    let tree = reader.tree(claim);
    let is_short = bytes(&tree, "status.capacity.storage")? < bytes(&tree, REQUEST)?;
    let message = format!("it does not grow to {}: {}", tree.text(REQUEST), warning.message);
    let remedy = "Check that the driver of its StorageClass can grow volumes, and that it has room.";
    is_short.then(|| Problem::new("ResizeFailed", claim, &message, remedy))
}

pub fn of_snapshot(reader: &Reader<'_>, snapshot: &ObjectRef) -> Option<Problem> {
    if reader.age_secs(snapshot) < FAILURE_GRACE_SECS {
        return None;
    }
    let tree = reader.tree(snapshot);
    let why = tree.at("status.error").filter(|_| tree.flag("status.readyToUse") != Some(true))?.text("message");
    let remedy = "Correct what the message names. The controller tries again by itself.";
    Some(Problem::new("SnapshotNotTaken", snapshot, why, remedy))
}

fn bytes(tree: &Tree, path: &str) -> Option<i64> {
    Quantity::parse(tree.text(path)).ok().map(|quantity| quantity.value())
}
