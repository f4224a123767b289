//! Chooses the source's images that fit on the disk, and writes them to the directory from which the node imports.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use skiff_base::fs::private_dir;
use skiff_migrate::images::{self, Archive, Content};
use skiff_migrate::source::Source;
use skiff_migrate::{Plan, unsupported};
use skiff_runtime::images::reference::Reference;
use skiff_volumes::disk::Disk;

/// An image is on the disk as an archive, as blobs, and unpacked to about twice their size.
const SPACE_FACTOR: u64 = 4;

/// `<data-dir>/agent/images`.
pub struct ImageDir(pub PathBuf);

impl ImageDir {
    /// Fills [`Plan::images`]. Fails if they do not fit.
    pub fn plan(&self, source: &Source, plan: &mut Plan) -> Result<()> {
        plan.images = images::find(source, &mut plan.warnings)?;

        // An earlier attempt may have copied an archive. Another file of that name is the user's.
        for archive in plan.images.iter_mut().filter(|archive| matches!(archive.content, Content::File(_))) {
            if self.0.join(&archive.name).metadata().is_ok_and(|file| file.len() != archive.bytes) {
                archive.name.insert_str(0, "migrated-");
            }
        }

        let disk = self.0.ancestors().find(|dir| dir.exists()).and_then(Disk::of);
        disk.map_or(Ok(()), |disk| fit(plan, disk.available_bytes))
    }

    /// Each archive gets its name only when it is complete.
    pub fn write(&self, archives: &[Archive]) -> Result<()> {
        for (archive, number) in archives.iter().zip(1..) {
            private_dir(&self.0)?;
            let path = self.0.join(&archive.name);
            if matches!(archive.content, Content::File(_)) && path.metadata().is_ok_and(|it| it.len() == archive.bytes)
            {
                continue;
            }

            let mib = archive.bytes.div_ceil(1 << 20);
            eprintln!("Copying image archive {number} of {}: {} ({mib} MiB)", archives.len(), archive.name);

            // The node ignores hidden files.
            let draft = self.0.join(".migrating");
            let written = write_through(archive, &draft, &path);
            if written.is_err() {
                // The next attempt overwrites what remains.
                let _ = fs::remove_file(&draft);
            }
            written.with_context(|| format!("cannot write {}", path.display()))?;
            File::open(&self.0)?.sync_all()?;
        }
        Ok(())
    }
}

fn write_through(archive: &Archive, draft: &Path, path: &Path) -> io::Result<()> {
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(draft)?;
    archive.write(&mut file)?;
    file.sync_all()?;
    fs::rename(draft, path)
}

/// Leaves out unused images if space is short: a kubelet keeps those until its disk is nearly full.
fn fit(plan: &mut Plan, available_bytes: u64) -> Result<()> {
    let total = |archives: &[Archive]| archives.iter().map(|archive| archive.bytes).sum::<u64>();

    // Without objects, as on an agent, no image is known to be unused.
    if total(&plan.images).saturating_mul(SPACE_FACTOR) > available_bytes && !plan.objects.is_empty() {
        let used = unsupported::images(&plan.objects);
        let used: BTreeSet<String> = used.iter().map(|image| Reference::parse(image).to_string()).collect();
        // No workload names the image of its sandbox, which --pause-image may choose.
        let is_needed = |name: &String| used.contains(name) || Reference::parse(name).repository.ends_with("pause");
        let is_unused = |archive: &mut Archive| {
            matches!(archive.content, Content::Export(_)) && !archive.images().iter().any(is_needed)
        };
        for archive in plan.images.extract_if(.., is_unused) {
            let names =
                plan.omitted.entry("image that no workload uses, since disk space is short".into()).or_default();
            names.extend(archive.images().iter().cloned());
        }
    }

    let needed_bytes = total(&plan.images);
    let needed = needed_bytes.div_ceil(1 << 20);
    let available = available_bytes >> 20;
    ensure!(needed_bytes <= available_bytes, "they take {needed} MiB, and {available} MiB are free");
    if needed_bytes.saturating_mul(SPACE_FACTOR) > available_bytes {
        plan.warnings.push(format!(
            "the images take about {} MiB once they are imported, and only {available} MiB are free",
            needed * SPACE_FACTOR
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use skiff_migrate::images::Image;
    use skiff_object::{Key, Object, Revision};

    use super::*;

    /// The archives of 100 bytes each that are kept with this much free space.
    fn kept(available_bytes: u64) -> Result<Vec<String>> {
        let mut plan = Plan::default();
        let pod = r#"{"metadata":{},"spec":{"containers":[{"image":"used"}]}}"#;
        plan.objects.insert("pod".into(), Object::new(Key::of("pods", "a", "b"), Revision(1), pod.into()));

        plan.images.push(Archive { name: "copy".into(), bytes: 100, content: Content::File(PathBuf::new()) });
        for name in ["used", "unused", "pause"] {
            let mut image = Image::default();
            image.names.push(Reference::parse(name).to_string());
            plan.images.push(Archive { name: name.into(), bytes: 100, content: Content::Export(image) });
        }

        fit(&mut plan, available_bytes)?;
        Ok(plan.images.into_iter().map(|archive| archive.name).collect())
    }

    #[test]
    fn unused_images_are_left_out_when_space_is_short() {
        assert_eq!(kept(1600).unwrap(), ["copy", "used", "unused", "pause"]);
        assert_eq!(kept(1599).unwrap(), ["copy", "used", "pause"]);
        assert!(kept(299).is_err());
    }
}
