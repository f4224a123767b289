//! Volumes that are not where a container needs them.

use std::collections::BTreeSet;
use std::path::Path;

use crate::addresses;
use crate::problem::Problem;
use crate::reader::Reader;
use crate::templates::Template;
use skiff_object::kind::{CONFIG_MAP, SECRET};
use skiff_object::{Tree, TreePath};

/// Endings of the names of variables that tell a program where to keep its data.
const DATA_VARIABLES: [&str; 6] = ["DATADIR", "DATA_DIR", "DATA_PATH", "DB_PATH", "PGDATA", "STORAGE_PATH"];
/// What is there is temporary, or comes with the image.
const NOT_FOR_DATA: [&str; 3] = ["/etc", "/tmp", "/usr/share"];
/// At most this many data directories of a container are examined.
const DIRECTORIES_MAX: usize = 10;
/// At most this many `subPath` mounts of a template are examined.
const SUB_PATHS_MAX: usize = 20;

pub fn problem(reader: &Reader<'_>, template: &Template<'_>) -> Option<Problem> {
    let volumes = template.spec.items("volumes").iter().filter(|it| it.has("persistentVolumeClaim"));
    let of_templates = template.claim_templates.iter().map(|it| it.text("metadata.name"));
    let claims: BTreeSet<&str> = volumes.map(|it| it.text("name")).chain(of_templates).collect();

    of_sub_paths(reader, template)
        .or_else(|| of_unused(template, &claims))
        .or_else(|| of_data_directory(template, &claims))
}

/// The mount of the `container` below which `path` lies.
pub fn covering<'a>(container: &'a Tree, path: &str) -> Option<&'a Tree> {
    container.items("volumeMounts").iter().find(|mount| {
        let folder = mount.text("mountPath").trim_end_matches('/');
        path.strip_prefix(folder).is_some_and(|rest| rest.starts_with('/'))
    })
}

/// A sentence for the remedy, if the `container` misses a file in the place of a ConfigMap or a Secret.
pub fn of_missing_file(pod_spec: &Tree, container: &Tree, path: &str) -> Option<String> {
    let mount = covering(container, path)?;
    let volume = pod_spec.items("volumes").iter().find(|volume| volume.text("name") == mount.text("name"))?;
    // With single files of a claim, the program's other data would end up outside of that claim.
    ["configMap", "secret", "projected"].iter().any(|source| volume.has(source)).then(|| {
        format!(
            "The volume at {} has no such file. Check its keys. If the file is the image's, mount single files with `subPath`.",
            mount.text("mountPath")
        )
    })
}

/// One claim of several may be left over, since a StatefulSet cannot drop it.
fn of_unused(template: &Template<'_>, claims: &BTreeSet<&str>) -> Option<Problem> {
    let containers = addresses::containers(template.spec);
    let mut uses = containers.flat_map(|it| it.items("volumeMounts").iter().chain(it.items("volumeDevices")));
    let name = claims.first().filter(|_| !uses.any(|it| claims.contains(it.text("name"))))?;

    let message = format!("no container mounts its persistent volume {name}");
    let remedy =
        "First copy the data out with `kubectl cp`, since a restart loses it. Then add the volume to `volumeMounts`.";
    Some(Problem::new("DataOutsideVolume", template.subject, &message, remedy))
}

/// A container that mounts a claim, but is told to keep its data elsewhere, loses that data with each restart.
fn of_data_directory(template: &Template<'_>, claims: &BTreeSet<&str>) -> Option<Problem> {
    template.spec.items("containers").iter().find_map(|container| {
        let mounts = container.items("volumeMounts");
        let claimed = mounts.iter().find(|mount| claims.contains(mount.text("name")))?.text("mountPath");
        let is_data = |variable: &&Tree| DATA_VARIABLES.iter().any(|end| variable.text("name").ends_with(end));
        let variables: Vec<&Tree> = container.items("env").iter().filter(is_data).take(DIRECTORIES_MAX).collect();
        if variables.iter().any(|variable| is_on_volume(Path::new(variable.text("value")), mounts)) {
            return None;
        }

        let is_lasting = |path: &Path| path.is_absolute() && !NOT_FOR_DATA.iter().any(|start| path.starts_with(start));
        let variable = variables.into_iter().find(|variable| is_lasting(Path::new(variable.text("value"))))?;
        let (name, directory) = (variable.text("name"), variable.text("value"));
        let message = format!("its {name} is {directory}, which is on no volume: its claim is at {claimed}");
        let remedy =
            "First copy the data out with `kubectl cp`, since a restart loses it. Then make the two paths agree.";
        Some(Problem::new("DataOutsideVolume", template.subject, &message, remedy))
    })
}

/// A volume below the directory may hold all that matters.
fn is_on_volume(directory: &Path, mounts: &[Tree]) -> bool {
    let mut mounted = mounts.iter().map(|mount| Path::new(mount.text("mountPath")));
    mounted.any(|mount| directory.starts_with(mount) || mount.starts_with(directory))
}

/// The kubelet mounts an empty directory for a `subPath` that is no key of its ConfigMap or Secret.
fn of_sub_paths(reader: &Reader<'_>, template: &Template<'_>) -> Option<Problem> {
    let volumes = template.spec.items("volumes");
    let mounts = template.spec.items("containers").iter().flat_map(|it| it.items("volumeMounts"));

    mounts.filter(|mount| mount.has("subPath")).take(SUB_PATHS_MAX).find_map(|mount| {
        let volume = volumes.iter().find(|volume| volume.text("name") == mount.text("name"))?;
        let (kind, source, name) = match volume.at("configMap") {
            Some(source) => (&CONFIG_MAP, source, source.text("name")),
            None => (&SECRET, volume.at("secret")?, volume.text("secret.secretName")),
        };
        // `items` give the files other names.
        if source.has("items") || source.flag("optional") == Some(true) {
            return None;
        }

        let key = mount.text("subPath").trim_start_matches("./").trim_end_matches('/');
        let content = reader.tree(reader.find(kind, template.subject.key().namespace(), name).found()?);
        let has_key =
            ["data", "binaryData"].iter().any(|field| content.map(field).is_some_and(|it| it.contains_key(key)));
        let message =
            format!("{} is an empty directory: the {} {name} has no key {key}", mount.text("mountPath"), kind.kind);
        let is_file = !matches!(key, "" | "." | "..data");
        (is_file && !has_key)
            .then(|| Problem::new("KeyMissing", template.subject, &message, "Set `subPath` to one of the keys."))
    })
}
