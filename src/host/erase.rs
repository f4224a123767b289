//! Erases a data directory. It never enters a mounted file system, and in a directory of the user's choice it takes only
//! the names that skiff gives: that may be a disk with other uses.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::layout::{entries, file_name};
use super::say;
use skiff_base::fs::{read_if_exists, write_atomic};
use skiff_base::mounts;
use skiff_config::DATA_DIR;
use skiff_config::host::PROCESS_LOCK;

/// In `server` and `agent`: the names that were there before the first installation.
const FOREIGN_LIST: &str = ".before-skiff";
/// What only a skiff that has run leaves.
const TRACES: [&str; 5] = [PROCESS_LOCK, "server/tls", "server/token", "agent/kubelet", "agent/node-password"];
/// Folders that users fill for skiff before they install it.
const INPUTS: [&str; 3] = ["manifests", "pod-manifests", "images"];
/// Each directory is skiff's if it has one of these. An agent makes no `server`, and a server without a node no `agent`.
const PARTS: [(&str, &[&str]); 3] = [
    ("server", &["db", "tls", "token", "manifests"]),
    ("agent", &["kubelet", "containerd", "images", "node-password", "runtime/current"]),
    ("crashes", &["running"]),
];
const FILES: [&str; 4] = ["reserve", "process.json", PROCESS_LOCK, "skiff.yaml"];

/// Removes files, but nothing that is mounted. Comparing devices would miss a bind mount.
struct Eraser {
    mount_points: Vec<PathBuf>,
}

/// Before the first installation, lists what the directories with skiff's names already have.
pub fn note_foreign_files(data_dir: &Path) -> Result<()> {
    if data_dir == Path::new(DATA_DIR) || TRACES.iter().any(|trace| data_dir.join(trace).exists()) {
        return Ok(());
    }
    for dir in ["server", "agent"].map(|part| data_dir.join(part)) {
        let names = entries(&dir).into_iter().map(|entry| file_name(&entry).into_owned());
        let foreign: String = names.filter(|name| !INPUTS.contains(&name.as_str())).map(|name| name + "\n").collect();
        if !foreign.is_empty() {
            write_atomic(&dir.join(FOREIGN_LIST), foreign.as_bytes(), 0o644)?;
        }
    }
    Ok(())
}

pub fn data_dir(data_dir: &Path) -> Result<()> {
    if data_dir == Path::new(DATA_DIR) {
        return remove_tree(data_dir);
    }
    let Ok(real) = data_dir.canonicalize() else { return Ok(()) };
    Eraser { mount_points: mount_points()? }.remove_own_data(&real)?;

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
    Eraser { mount_points: mount_points()? }.empty_and_remove(&parent.join(path.file_name().unwrap_or_default()))
}

pub fn mount_points() -> Result<Vec<PathBuf>> {
    let table = mounts::read().context("cannot read the mount table, so all data stays")?;
    Ok(mounts::parse(&table).map(|mount| mount.point).collect())
}

impl Eraser {
    fn remove_own_data(&self, dir: &Path) -> Result<()> {
        for (part, signs) in PARTS {
            let part = dir.join(part);
            if signs.iter().any(|sign| part.join(sign).exists()) {
                self.remove_part(&part)?;
            }
            if self.is_plain_dir(&part) {
                self.remove(&part.join(FOREIGN_LIST))?;
                // Only an empty one goes.
                let _ = fs::remove_dir(&part);
            }
        }

        self.remove(&dir.join("server.migrating"))?;
        for file in entries(dir).iter().filter(|file| is_own_file(&file_name(file)) && !file.is_dir()) {
            self.remove(file)?;
        }

        let storage = dir.join("storage");
        if self.is_plain_dir(&storage) {
            self.remove_volumes(&storage.join(".snapshots"))?;
            self.remove_volumes(&storage)?;
        }
        Ok(())
    }

    fn remove_part(&self, part: &Path) -> Result<()> {
        let Some(foreign) = read_if_exists(&part.join(FOREIGN_LIST))? else { return self.remove(part) };
        if !self.is_plain_dir(part) {
            return Ok(());
        }
        let is_own = |entry: &&PathBuf| !foreign.lines().chain([FOREIGN_LIST]).any(|name| name == file_name(entry));
        entries(part).iter().filter(is_own).try_for_each(|entry| self.remove(entry))
    }

    fn remove_volumes(&self, dir: &Path) -> Result<()> {
        if !self.is_plain_dir(dir) {
            return Ok(());
        }
        entries(dir).iter().filter(|entry| is_volume(&file_name(entry))).try_for_each(|entry| self.remove(entry))?;
        // Only an empty one goes.
        let _ = fs::remove_dir(dir);
        Ok(())
    }

    fn remove(&self, path: &Path) -> Result<()> {
        if self.is_mounted(path) {
            say(format!("kept {}: a file system is mounted there", path.display()));
            return Ok(());
        }
        self.empty_and_remove(path)
    }

    fn empty_and_remove(&self, path: &Path) -> Result<()> {
        let Ok(metadata) = path.symlink_metadata() else { return Ok(()) };
        let removed = match metadata.is_dir() {
            true if self.mount_points.iter().any(|point| point.starts_with(path)) => {
                return entries(path).iter().try_for_each(|entry| self.remove(entry));
            }
            true => fs::remove_dir_all(path),
            false => fs::remove_file(path),
        };
        removed.with_context(|| format!("cannot remove {}", path.display()))
    }

    fn is_mounted(&self, path: &Path) -> bool {
        self.mount_points.iter().any(|point| point == path)
    }

    fn is_plain_dir(&self, path: &Path) -> bool {
        path.symlink_metadata().is_ok_and(|it| it.is_dir()) && !self.is_mounted(path)
    }
}

/// One of [`FILES`], or its draft `NAME.PID.new`.
fn is_own_file(name: &str) -> bool {
    let drafted = name.strip_suffix(".new").and_then(|rest| rest.rsplit_once('.')).filter(|(_, pid)| is_number(pid));
    FILES.contains(&drafted.map_or(name, |(name, _)| name))
}

/// A volume, a snapshot, or an unfinished copy or erasure.
fn is_volume(name: &str) -> bool {
    let has_uid = |rest: &str| rest.split('-').map(str::len).take(2).eq([8, 4]) && rest.len() > 13;
    name.strip_prefix("pvc-").is_some_and(has_uid)
        || name.starts_with("snapcontent-")
        || [".copy-", ".erase-"].iter().any(|prefix| name.strip_prefix(prefix).is_some_and(|id| id.len() == 16))
        || name.strip_prefix("..removed-").is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|c| c.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_and_mounts_lead_the_eraser_nowhere() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        let kept = ["photos/pvc-01234567-89ab-c", "data/agent/kubelet/nas/file", "data/process.json.old.new"];
        let erased = ["data/agent/kubelet/file", "data/process.json.12.new", "data/server/token"];
        for file in kept.iter().chain(&erased) {
            fs::create_dir_all(at(file).parent().unwrap()).unwrap();
            fs::write(at(file), "").unwrap();
        }
        for link in ["data/storage", "data/server/link"] {
            std::os::unix::fs::symlink(at("photos"), at(link)).unwrap();
        }

        Eraser { mount_points: vec![at("data/agent/kubelet/nas")] }.remove_own_data(&at("data")).unwrap();
        assert_eq!(kept.map(|file| at(file).exists()), [true; 3]);
        assert_eq!(erased.map(|file| at(file).exists()), [false; 3]);
    }
}
