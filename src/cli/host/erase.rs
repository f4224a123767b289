//! Erases skiff's own files in a data directory, as [`super::ownership`] tells them. It never enters a mounted file system.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::layout::entries;
use super::ownership::{Folder, OLDER_LIST, OlderFiles};
use super::say;
use skiff_base::fs::remove_if_exists;
use skiff_base::mounts;

/// Removes files, but nothing that is mounted. Comparing devices would miss a bind mount.
#[derive(Default)]
struct Eraser {
    mount_points: Vec<PathBuf>,
    kept: BTreeSet<PathBuf>,
}

/// If `data_dir` is a link, it stays, and so does the directory that it leads to.
///
/// `other_agent` names an agent that stays on the machine. Its volumes lie at its server's path, which may be in `data_dir`.
pub fn data_dir(data_dir: &Path, other_agent: Option<&str>) -> Result<()> {
    let Some(real) = data_dir.canonicalize().ok().filter(|real| real.is_dir()) else { return Ok(()) };
    let mut older = OlderFiles::of(data_dir)?;
    // For a repeated run, which no longer sees that skiff has used a folder. Without the list, it only keeps more.
    let _ = older.write(&real);

    let storage = real.join(Folder::Storage.path());
    if let Some(agent) = other_agent.filter(|_| !entries(&storage).is_empty()) {
        say(format!("kept {}: the volumes of the service {agent} may be among those there", storage.display()));
        for folder in [Folder::Storage, Folder::Snapshots].map(Folder::path) {
            let names = entries(&real.join(folder)).into_iter().filter_map(|entry| Some(entry.file_name()?.to_owned()));
            older.paths.extend(names.map(|name| folder.join(name)));
        }
    }

    remove_own_data(&real, &older, &mount_points()?)?;
    remove_if_exists(&real.join(OLDER_LIST))?;

    // Only an empty one goes.
    if fs::remove_dir(data_dir).is_err() && !entries(&real).is_empty() {
        say(format!("kept {}: what is left there may not be skiff's", data_dir.display()));
    }
    Ok(())
}

/// Removes a directory that is skiff's as a whole. If it is a mount point, it is emptied; a link is not followed.
pub fn remove_tree(path: &Path) -> Result<()> {
    // The mount table has no links in its paths.
    let Ok(parent) = path.with_file_name("").canonicalize() else { return Ok(()) };
    let eraser = Eraser { mount_points: mount_points()?, ..Eraser::default() };
    eraser.empty_and_remove(&parent.join(path.file_name().unwrap_or_default()))
}

pub fn mount_points() -> Result<Vec<PathBuf>> {
    let table = mounts::read().context("cannot read the mount table, so all data stays")?;
    Ok(mounts::parse(&table).map(|mount| mount.point).collect())
}

fn remove_own_data(data_dir: &Path, older: &OlderFiles, mount_points: &[PathBuf]) -> Result<()> {
    for folder in Folder::ALL {
        let place = data_dir.join(folder.path());
        let Some(dir) = place.canonicalize().ok().filter(|dir| dir.is_dir()) else { continue };
        let is_part = matches!(folder, Folder::Server | Folder::Agent);

        // Keys must not stay behind a link. Volumes behind one may be those of another machine.
        let is_foreign = dir != place && !(is_part && folder.is_used(data_dir));
        if is_foreign {
            continue;
        }
        let mut mounted = mount_points.iter().filter(|point| point.starts_with(data_dir) && *point != data_dir);
        if let Some(point) = mounted.find(|point| place.starts_with(point)) {
            say(format!("kept {}: a file system is mounted there", point.display()));
            continue;
        }

        let kept =
            older.paths.iter().filter_map(|path| Some(dir.join(path.strip_prefix(folder.path()).ok()?))).collect();
        let eraser = Eraser { mount_points: mount_points.to_vec(), kept };
        for entry in entries(&dir).iter().filter(|entry| folder.has_entry(entry)) {
            if let Some(target) = entry.canonicalize().ok().filter(|_| entry.is_symlink()) {
                say(format!("kept {}, to which {} has led", target.display(), entry.display()));
            }
            eraser.remove(entry)?;
        }

        if is_part {
            remove_if_exists(&dir.join(OLDER_LIST))?;
        }
        if dir != place && !entries(&dir).is_empty() {
            say(format!("kept {}: what is left there may not be skiff's", dir.display()));
        }
        if folder != Folder::Top {
            // Only an empty one goes.
            let _ = fs::remove_dir(&place);
        }
    }
    Ok(())
}

impl Eraser {
    fn remove(&self, path: &Path) -> Result<()> {
        if self.mount_points.iter().any(|point| point == path) {
            say(format!("kept {}: a file system is mounted there", path.display()));
            return Ok(());
        }
        if self.kept.contains(path) { Ok(()) } else { self.empty_and_remove(path) }
    }

    fn empty_and_remove(&self, path: &Path) -> Result<()> {
        let Ok(metadata) = path.symlink_metadata() else { return Ok(()) };
        let removed = match metadata.is_dir() {
            true if self.mount_points.iter().chain(&self.kept).any(|spared| spared.starts_with(path)) => {
                entries(path).iter().try_for_each(|entry| self.remove(entry))?;
                // It is empty if the user has removed the older files since.
                let _ = fs::remove_dir(path);
                return Ok(());
            }
            true => fs::remove_dir_all(path),
            false => fs::remove_file(path),
        };
        removed.with_context(|| format!("cannot remove {}", path.display()))
    }
}

#[cfg(test)]
mod mounted_tests;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::ownership::{note_before_installing, note_older_files, stamp_lock};

    pub(super) fn create(root: &Path, files: &str) {
        for file in files.split_whitespace().map(|file| root.join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
        }
    }

    pub(super) fn files_in(root: &Path) -> String {
        fn walk(path: &Path) -> Vec<PathBuf> {
            match path.symlink_metadata().unwrap().is_dir() {
                true => entries(path).iter().flat_map(|entry| walk(entry)).collect(),
                false => vec![path.to_owned()],
            }
        }
        walk(root)
            .iter()
            .map(|file| file.strip_prefix(root).unwrap().display().to_string())
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn links_and_mounts_lead_the_eraser_nowhere() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        create(root.path(), "photos/pvc-01234567-89ab-c data/agent/kubelet/nas/file data/process.json.old.new");
        create(root.path(), "data/agent/kubelet/file data/process.json.12.new data/server/token");
        for link in ["data/storage", "data/server/manifests"] {
            symlink(at("photos"), at(link)).unwrap();
        }

        remove_own_data(&at("data"), &OlderFiles::default(), &[at("data/agent/kubelet/nas")]).unwrap();
        let kept = "data/agent/kubelet/nas/file data/process.json.old.new data/storage photos/pvc-01234567-89ab-c";
        assert_eq!(files_in(root.path()), kept);
    }

    #[test]
    fn older_files_stay_also_among_those_of_skiff() {
        let root = tempfile::tempdir().unwrap();
        let older =
            "agent/bin/tool crashes/report server/tls/site.pem server/world/level storage/pvc-01234567-89ab-k3s/a";
        create(root.path(), older);

        note_older_files(root.path()).unwrap();
        create(root.path(), "process.lock agent/bin/bridge crashes/running server/tls/server-ca.key server/db/member");
        create(root.path(), "agent/node-password storage/pvc-01234567-89ab-c/a");
        note_older_files(root.path()).unwrap();

        data_dir(root.path(), None).unwrap();
        assert_eq!(files_in(root.path()), older);
    }

    #[test]
    fn older_files_stay_on_a_disk_to_which_the_directory_was_copied() {
        for has_started_there in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let stamp = |dir: &Path| stamp_lock(dir, &fs::File::create(dir.join("process.lock")).unwrap()).unwrap();
            let disk = root.path().join("disk");
            let older = "server/db/world.sqlite storage/pvc-01234567-89ab-k3s/a";
            create(&disk, older);

            stamp(root.path());
            fs::rename(root.path().join("process.lock"), disk.join("process.lock")).unwrap();
            create(&disk, "server/tls/server-ca.key server/db/member server/token");
            if has_started_there {
                note_older_files(&disk).unwrap();
                stamp(&disk);
                create(&disk, "storage/pvc-01234567-89ab-later/a");
                note_older_files(&disk).unwrap();
            }

            data_dir(&disk, None).unwrap();
            assert_eq!(files_in(&disk), older);
        }
    }

    #[test]
    fn older_volumes_stay_on_a_disk_to_which_only_the_server_was_copied() {
        let root = tempfile::tempdir().unwrap();
        let older = "server/snapshots/old storage/pvc-01234567-89ab-k3s/a";
        create(root.path(), &format!("{older} server/db/member"));
        note_older_files(root.path()).unwrap();
        create(root.path(), "process.lock storage/pvc-01234567-89ab-later/a");

        data_dir(root.path(), None).unwrap();
        assert_eq!(files_in(root.path()), older);
    }

    #[test]
    fn without_a_list_only_the_folders_that_skiff_has_used_lose_its_names() {
        let root = tempfile::tempdir().unwrap();
        create(root.path(), "process.lock agent/node-password agent/log/a agent/notes server/db/mine server/token");
        data_dir(root.path(), None).unwrap();
        assert_eq!(files_in(root.path()), "agent/notes server/db/mine server/token");
    }

    #[test]
    fn later_files_stay_in_a_folder_that_skiff_does_not_use() {
        let root = tempfile::tempdir().unwrap();
        note_older_files(root.path()).unwrap();
        create(root.path(), "process.lock agent/node-password reserve/photo restic-cache/mine server/db/app.sqlite");
        data_dir(root.path(), None).unwrap();
        assert_eq!(files_in(root.path()), "reserve/photo restic-cache/mine server/db/app.sqlite");
    }

    #[test]
    fn an_interrupted_run_is_finished_by_the_next() {
        let root = tempfile::tempdir().unwrap();
        create(root.path(), "server/db/member server/encryption-keys.json");
        OlderFiles::of(root.path()).unwrap().write(root.path()).unwrap();
        fs::remove_dir_all(root.path().join("server/db")).unwrap();

        data_dir(root.path(), None).unwrap();
        assert!(!root.path().exists());
    }

    #[test]
    fn the_archives_of_a_bundle_are_not_taken_for_older_files() {
        let root = tempfile::tempdir().unwrap();
        create(root.path(), "agent/images/photo");
        note_before_installing(root.path()).unwrap();
        create(root.path(), "agent/images/bundle.tar server/db/mine");
        note_older_files(root.path()).unwrap();

        data_dir(root.path(), None).unwrap();
        assert_eq!(files_in(root.path()), "agent/images/photo server/db/mine");
    }

    #[test]
    fn keys_do_not_stay_behind_links() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        create(root.path(), "disk/process.lock keys/tls/server-ca.key keys/db/member keys/token");
        let older = "keys/db/app.sqlite keys/mine keys/snapshots/zoo.jpg keys/tls/site.key";
        create(root.path(), older);
        symlink(at("disk"), at("data")).unwrap();
        symlink(at("keys"), at("disk/server")).unwrap();

        data_dir(&at("data"), None).unwrap();
        assert_eq!(files_in(root.path()), format!("data disk/server {older}"));
    }
}
