//! Applies `fsGroup` to a volume.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::time::Duration;

use crate::context::Context;
use crate::wanted::Wanted;
use skiff_base::beneath::{Dir, Visit};
use skiff_client::ObjectEvent;
use skiff_pod::spec::NodePod;

/// Mode bits for files and directories. Directories get the setgid bit.
const FILE_MODE: u32 = 0o660;
const DIR_MODE: u32 = 0o2770;
const FIRST_REPORT_AFTER: Duration = Duration::from_secs(30);
const REPORT_PERIOD: Duration = Duration::from_secs(60);

/// The group and its change policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    pub group: u32,
    /// `OnRootMismatch`: skip the volume if its root directory has the right group and mode.
    pub only_on_root_mismatch: bool,
}

/// Changes group and mode of everything in `root`, and of `root` last. Does not follow links.
///
/// What cannot be changed is logged and left as it is: NFS with root_squash, FAT and read-only snapshots refuse, and the
/// pod may well be able to use them.
pub fn give(root: &Dir, owner: Owner) -> io::Result<()> {
    if owner.only_on_root_mismatch && is_given(root, owner.group)? {
        return Ok(());
    }

    let mut refused = 0_u64;
    let mut first = None;
    let mut try_to_give = |handle: &Path, meta: &fs::Metadata| {
        if let Err(error) = give_one(handle, meta, owner.group) {
            refused += 1;
            first.get_or_insert_with(|| (fs::read_link(handle).unwrap_or_else(|_| handle.to_owned()), error));
        }
    };
    root.walk(&mut |dir, entry| {
        let pinned = dir.pin(entry.file_name())?;
        let meta = pinned.metadata()?;
        try_to_give(&pinned.path(), &meta);
        Ok(if meta.is_dir() { Visit::Descend } else { Visit::Done })
    })?;
    try_to_give(&root.handle(), &root.as_file().metadata()?);

    if let Some((first, error)) = first {
        tracing::warn!(
            group = owner.group, files = refused, ?first, %error,
            "cannot apply fsGroup to some files: if the pod needs them, grant access on their server or with mountOptions"
        );
    }
    Ok(())
}

/// [`give`] for the volume at `dir`.
pub fn give_at(dir: &Path, owner: Owner) -> io::Result<()> {
    give(&Dir::open(&dir.canonicalize()?)?, owner)
}

/// Awaits `work`, which applies the pod's `fsGroup` if it has one. Events tell why the pod waits.
pub async fn with_events<T>(ctx: &Context, pod: &NodePod, wanted: &Wanted, work: impl Future<Output = T>) -> T {
    let report = || {
        if wanted.owner(pod).is_some() {
            let message = format!(
                "still applying fsGroup to the files of volume {:?}; fsGroupChangePolicy: OnRootMismatch does it only once",
                wanted.name
            );
            ctx.recorder.record(ObjectEvent::warning(pod.reference(None), "VolumePermissionChangeInProgress", message));
        }
    };
    while_slow(work, report).await
}

async fn while_slow<T>(work: impl Future<Output = T>, mut report: impl FnMut()) -> T {
    let mut work = std::pin::pin!(work);
    let mut pause = FIRST_REPORT_AFTER;
    loop {
        match tokio::time::timeout(pause, &mut work).await {
            Ok(result) => return result,
            Err(_) => report(),
        }
        pause = REPORT_PERIOD;
    }
}

/// Tries the mode also if the group is refused. Writes nothing if both are right.
fn give_one(handle: &Path, meta: &fs::Metadata, group: u32) -> io::Result<()> {
    let bits = if meta.is_dir() { DIR_MODE } else { FILE_MODE };
    if meta.gid() == group && meta.mode() & bits == bits {
        return Ok(());
    }

    let owned = chown(handle, None, Some(group));
    if meta.is_symlink() {
        return owned;
    }
    owned.and(fs::set_permissions(handle, Permissions::from_mode(meta.mode() & 0o7777 | bits)))
}

fn is_given(root: &Dir, group: u32) -> io::Result<bool> {
    let meta = root.as_file().metadata()?;
    Ok(meta.gid() == group && meta.mode() & DIR_MODE == DIR_MODE)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn ownership_changes_recursively_and_only_inside_the_volume() {
        let (outside, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let at = |path: &str| dir.path().join(path);
        let mode = |path: &str| fs::symlink_metadata(at(path)).unwrap().mode() & 0o7777;
        fs::write(outside.path().join("f"), "").unwrap();
        fs::set_permissions(outside.path().join("f"), Permissions::from_mode(0o600)).unwrap();
        fs::create_dir_all(at("a/b")).unwrap();
        fs::write(at("a/b/script"), "").unwrap();
        fs::set_permissions(at("a/b/script"), Permissions::from_mode(0o700)).unwrap();
        symlink(outside.path().join("f"), at("file")).unwrap();
        symlink(outside.path(), at("dir")).unwrap();
        let root = Dir::open(dir.path()).unwrap();
        // The process may always set its own group.
        let group = root.as_file().metadata().unwrap().gid();
        let owner = Owner { group, only_on_root_mismatch: true };
        assert!(!is_given(&root, group).unwrap());
        give(&root, owner).unwrap();
        assert!(is_given(&root, group).unwrap());
        assert_eq!((mode("a"), mode("a/b"), mode("a/b/script")), (0o2775, 0o2775, 0o760));
        assert_eq!(fs::metadata(outside.path().join("f")).unwrap().mode() & 0o7777, 0o600);

        fs::set_permissions(at("a/b/script"), Permissions::from_mode(0o600)).unwrap();
        give(&root, owner).unwrap();
        assert_eq!(mode("a/b/script"), 0o600, "the root has the right group, so its contents are skipped");
        give(&root, Owner { only_on_root_mismatch: false, ..owner }).unwrap();
        assert_eq!(mode("a/b/script"), 0o660);
    }

    #[test]
    fn files_that_cannot_be_changed_are_no_error() {
        // Not even root may change the modes here. They belong to this thread alone.
        let root = Dir::open(Path::new("/proc/thread-self/fdinfo")).unwrap();
        let meta = root.as_file().metadata().unwrap();
        assert!(give_one(&root.handle(), &meta, meta.gid()).is_err());

        give(&root, Owner { group: meta.gid(), only_on_root_mismatch: false }).unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_change_is_reported_after_half_a_minute_and_then_each_minute() {
        for (secs, expected) in [(29, 0), (31, 1), (151, 3)] {
            let mut reports = 0;
            while_slow(tokio::time::sleep(Duration::from_secs(secs)), || reports += 1).await;
            assert_eq!(reports, expected, "{secs}");
        }
    }
}
