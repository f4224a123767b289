//! Directories that are made for claims (`rancher.io/local-path`), limited and removed when the provisioner says so.
//!
//! What this node cannot provide is refused with the cause; the provisioner tells the claim's owner.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{StatVfsMountFlags, statvfs};

use super::quota::{self, Projects};
use crate::base::beneath::Dir;
use crate::object::Quantity;
use crate::object::local_volume::{Action, Done, LocalVolume};

#[derive(Debug, thiserror::Error)]
pub enum ProvisionError {
    #[error("{path:?} is no path that volumes can have")]
    Path { path: String },
    #[error("the claim asks for {wanted}, but the file system of {} has {size}", base.display())]
    TooLarge { wanted: Quantity, size: Quantity, base: PathBuf },
    #[error("the file system of {} is read-only", base.display())]
    ReadOnly { base: PathBuf },
    #[error("{} is there and no directory", path.display())]
    NoDirectory { path: PathBuf },
    #[error("{name} {value:?} is no number")]
    Number { name: &'static str, value: String },
    #[error("cannot {what} {}: {source}", path.display())]
    Io { what: &'static str, path: PathBuf, source: io::Error },
}

/// Does what is asked; safe to repeat. `state` is the directory in which projects are noted. Blocks.
pub fn carry_out(order: &LocalVolume, state: &Path) -> Result<Done, ProvisionError> {
    // Nobody wants to lose `/home`.
    let path = checked(&order.path, 2)?;
    let projects = Projects::in_dir(state);
    match order.action {
        Action::Create => {
            let base = checked(&order.base, 1)?;
            if !path.starts_with(&base) || path == base {
                return Err(ProvisionError::Path { path: order.path.clone() });
            }
            make_base(&base)?;
            check_space(&base, order.bytes)?;
            make_volume(&path, order)?;
        }
        Action::Expand => check_space(&path, order.bytes)?,
        Action::Delete => {
            let failed = |source| ProvisionError::Io { what: "remove", path: path.clone(), source };
            remove(&path).map_err(failed)?;
            quota::release(&path, &projects);
            return Ok(Done::default());
        }
    }
    let unlimited = quota::limit(&path, order.bytes, &projects).err().map(|error| error.to_string());
    Ok(Done { unlimited: unlimited.unwrap_or_default() })
}

/// An absolute path without detours, at least `depth` steps below the root.
fn checked(path: &str, depth: usize) -> Result<PathBuf, ProvisionError> {
    let is_plain = |step: Component| matches!(step, Component::RootDir | Component::Normal(_));
    let clean = Path::new(path);
    match clean.is_absolute() && clean.components().all(is_plain) && clean.components().count() > depth {
        true => Ok(clean.components().collect()),
        false => Err(ProvisionError::Path { path: path.to_owned() }),
    }
}

/// Makes the directory for volumes; only root can enter one that is made here, since anybody may write to volumes.
fn make_base(base: &Path) -> Result<(), ProvisionError> {
    if base.is_dir() {
        return Ok(());
    }
    let made = base.parent().map_or(Ok(()), fs::create_dir_all);
    match made.and_then(|()| fs::DirBuilder::new().mode(0o700).create(base)) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => {
            Err(ProvisionError::ReadOnly { base: base.to_owned() })
        }
        Err(error) if matches!(error.kind(), io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory) => {
            Err(ProvisionError::NoDirectory { path: base.to_owned() })
        }
        Err(source) => Err(ProvisionError::Io { what: "make", path: base.to_owned(), source }),
    }
}

fn check_space(base: &Path, wanted: u64) -> Result<(), ProvisionError> {
    let stat = statvfs(base).map_err(|errno| ProvisionError::Io {
        what: "look at the file system of",
        path: base.to_owned(),
        source: errno.into(),
    })?;
    if stat.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Err(ProvisionError::ReadOnly { base: base.to_owned() });
    }
    let size = stat.f_blocks.saturating_mul(stat.f_frsize);
    if wanted > size {
        let amount = |bytes: u64| Quantity::from_bytes(i64::try_from(bytes).unwrap_or(i64::MAX));
        let base = base.to_owned();
        return Err(ProvisionError::TooLarge { wanted: amount(wanted), size: rounded(size), base });
    }
    Ok(())
}

/// A size that people can read: whole GiB, or MiB if there are few.
fn rounded(bytes: u64) -> Quantity {
    let unit = if bytes >= 10 << 30 { 1 << 30 } else { 1 << 20 };
    Quantity::from_bytes(i64::try_from(bytes / unit * unit).unwrap_or(i64::MAX))
}

/// Makes the volume's directory, to which everybody may write unless the order says otherwise.
fn make_volume(path: &Path, order: &LocalVolume) -> Result<(), ProvisionError> {
    let failed = |what| move |source| ProvisionError::Io { what, path: path.to_owned(), source };
    let number = |name, value: &str| match value {
        "" => Ok(None),
        value => value.parse::<u32>().map(Some).map_err(|_| ProvisionError::Number { name, value: value.into() }),
    };
    let (user, group) = (number("user", &order.user)?, number("group", &order.group)?);
    let mode = match order.mode.as_str() {
        "" => 0o777,
        text => u32::from_str_radix(text, 8)
            .map_err(|_| ProvisionError::Number { name: "permissions", value: text.to_owned() })?,
    };
    if let Ok(meta) = fs::symlink_metadata(path)
        && !meta.is_dir()
    {
        return Err(ProvisionError::NoDirectory { path: path.to_owned() });
    }
    fs::create_dir_all(path).map_err(failed("make"))?;
    // One that was there with data keeps its owner and permissions.
    if fs::read_dir(path).map_err(failed("read"))?.next().is_some() {
        return Ok(());
    }
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(failed("set the permissions of"))?;
    if user.is_some() || group.is_some() {
        chown(path, user, group).map_err(failed("set the owner of"))?;
    }
    Ok(())
}

fn remove(path: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
    match parent.canonicalize().and_then(|parent| Dir::open(&parent)) {
        Ok(parent) => parent.remove(name),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(action: Action, base: &Path, name: &str) -> LocalVolume {
        LocalVolume {
            action,
            path: base.join(name).display().to_string(),
            base: base.display().to_string(),
            bytes: 1 << 20,
            user: String::new(),
            group: String::new(),
            mode: String::new(),
        }
    }

    #[test]
    fn a_volume_is_made_for_everybody_and_removed_with_its_data() {
        let dir = tempfile::tempdir().unwrap();
        let (state, base) = (dir.path().join("state"), dir.path().join("a/volumes"));
        let ask = |action| carry_out(&order(action, &base, "pvc-1"), &state);
        ask(Action::Create).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&base), mode(&base.join("pvc-1"))), (0o700, 0o777));
        fs::write(base.join("pvc-1/data"), "x").unwrap();
        ask(Action::Create).unwrap();
        ask(Action::Expand).unwrap();
        assert!(base.join("pvc-1/data").exists());
        ask(Action::Delete).unwrap();
        ask(Action::Delete).unwrap();
        assert!(base.exists() && !base.join("pvc-1").exists());
    }

    #[test]
    fn what_cannot_be_provided_is_refused_with_the_cause() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("file"), "").unwrap();
        let message = |order: LocalVolume| carry_out(&order, &dir.path().join("state")).unwrap_err().to_string();
        let large = LocalVolume { bytes: 1 << 60, ..order(Action::Create, dir.path(), "v") };
        assert!(message(large).starts_with("the claim asks for 1Ei, but the file system of "));
        assert!(message(order(Action::Create, dir.path(), "file")).ends_with("file is there and no directory"));
        assert!(message(order(Action::Create, &dir.path().join("file"), "v")).ends_with("no directory"));
        assert!(message(order(Action::Create, Path::new("/proc/volumes"), "v")).contains("/proc/volumes"));
        let mode = LocalVolume { mode: "rwx".into(), ..order(Action::Create, dir.path(), "v") };
        assert_eq!(message(mode), "permissions \"rwx\" is no number");
        for path in ["/", "/home", "/home/..", "relative/path", ""] {
            let odd = LocalVolume { path: path.into(), ..order(Action::Delete, dir.path(), "v") };
            assert!(message(odd).contains("no path that volumes can have"), "{path}");
        }
    }
}
