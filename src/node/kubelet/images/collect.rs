//! Image garbage collection: removes unused images under disk pressure, least recently used first.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_cri::v1::{Image, ImageFsInfoResponse, ImageSpec};
use parking_lot::Mutex;

pub use super::collection_policy::Policy;
use crate::context::{Context, ContextRef};
use crate::metrics;
use crate::pods::manager::Pods;
use skiff_base::error::ErrorChain;
use skiff_client::ObjectEvent;
use skiff_cri::client::CriResult;
use skiff_object::StringMap;
use skiff_runtime::containerd::image::PAUSE_IMAGE;
use skiff_runtime::images::cluster;
use skiff_runtime::images::reference::Reference;
use skiff_volumes::disk::Disk;

const PERIOD: Duration = Duration::from_secs(300);
/// The default of [`Policy::high_percent`].
pub const HIGH_PERCENT: u64 = 85;

/// Tracks when images were last used.
#[derive(Default)]
pub struct Collector(Mutex<HashMap<String, Known>>);

/// Times of the running clock.
#[derive(Clone, Copy, Debug)]
struct Known {
    first_seen: Duration,
    last_used: Option<Duration>,
    bytes: u64,
    /// Its removal has failed, so it is tried last.
    is_stuck: bool,
}

/// The directory in which the runtime keeps images.
pub(crate) fn directory_of(runtime: ImageFsInfoResponse) -> Option<PathBuf> {
    let paths = runtime.image_filesystems.into_iter().filter_map(|usage| usage.fs_id);
    paths.map(|id| PathBuf::from(id.mountpoint)).find(|path| path.is_absolute())
}

/// Runs image garbage collection.
pub async fn run(ctx: ContextRef, pods: Arc<Pods>, collector: Arc<Collector>) {
    let Policy { high_percent, low_percent, .. } = ctx.config.settings.image_collection;
    let mut was_short = false;
    loop {
        if let Some(disk) = Disk::of(&ctx.image_dir) {
            let is_full = high_percent < 100 && disk.used_percent() >= high_percent;
            let target = (disk.used_bytes + disk.available_bytes) / 100 * low_percent;
            let excess = if is_full { disk.used_bytes.saturating_sub(target) } else { 0 };
            let freed = collector.free(&ctx, &pods, excess).await;

            // Only once: a disk may stay full of other things for months.
            let is_short = freed < excess;
            if is_short && !was_short {
                let message = format!(
                    "The disk of the images is {}% full. Removing unused images freed {freed} of {excess} bytes.",
                    disk.used_percent()
                );
                let node = crate::node::reference(&ctx.config.node_name);
                ctx.recorder.record(ObjectEvent::warning(node, "FreeDiskSpaceFailed", message));
            }
            was_short = is_short;
        }
        tokio::time::sleep(PERIOD).await;
    }
}

impl Collector {
    /// Removes all unused images.
    pub(crate) async fn free_all(&self, ctx: &Context, pods: &Pods) {
        cluster::blobs::abandon_uploads(&ctx.images).await;
        self.free(ctx, pods, u64::MAX).await;
    }

    /// Removes unused images to free `bytes`; with 0, only those that are unused for too long. Returns their size.
    async fn free(&self, ctx: &Context, pods: &Pods, bytes: u64) -> u64 {
        let due = match self.due(ctx, pods, bytes).await {
            Ok(due) => due,
            Err(error) => {
                tracing::warn!(%error, "cannot list the images in use");
                return 0;
            }
        };

        let mut freed = 0;
        for image in due {
            tracing::info!(image, "removing an unused image");
            let spec = ImageSpec { image: image.clone(), ..Default::default() };
            match ctx.cri.remove_image(spec).await {
                Ok(()) => {
                    ctx.counts.add(&metrics::COLLECTED_IMAGES, &[if bytes > 0 { "space" } else { "age" }]);
                    freed += self.0.lock().remove(&image).map_or(0, |known| known.bytes);
                }
                Err(error) => {
                    tracing::warn!(image, %error, "cannot remove an image");
                    self.0.lock().entry(image).and_modify(|known| known.is_stuck = true);
                }
            }
        }
        freed
    }

    async fn due(&self, ctx: &Context, pods: &Pods, bytes: u64) -> CriResult<Vec<String>> {
        // New images are pinned when their import ends.
        let is_importing = ctx.images.image_import.try_lock().is_err();
        let began = ctx.now();
        let images = ctx.cri.images().await?;
        let present = images.iter().map(|image| image.id.as_str()).collect();
        if let Err(error) = ctx.images.pull_records.prune(&present, began) {
            tracing::warn!(error = %ErrorChain(&error), "cannot remove the records of deleted images");
        }
        // Older runtimes have the ID in `image_ref`; CRI-O has a name with a digest there.
        let containers = ctx.cri.containers(&StringMap::new()).await?;
        let mut used: HashSet<String> = containers.into_iter().flat_map(|it| [it.image_id, it.image_ref]).collect();
        for volume in pods.evictable().iter().flat_map(|pod| &pod.spec.volumes) {
            let names = |image: &&Image| volume.image.as_ref().is_some_and(|source| is_named(image, &source.reference));
            used.extend(images.iter().find(names).map(|image| image.id.clone()));
        }
        let mut pinned = skiff_runtime::images::folder::pinned(&ctx.images);
        // If this fails, the leases still keep the content, and the next pod gives it its name again.
        pinned.extend(cluster::held_names(&ctx.images).await.unwrap_or_default());
        if bytes < u64::MAX {
            pinned.extend(cluster::standby::names(&ctx.images));
        }
        let is_pinned =
            |image: &&Image| image.repo_tags.iter().chain(&image.repo_digests).any(|name| pinned.contains(name));
        used.extend(images.iter().filter(is_pinned).map(|image| image.id.clone()));
        let now = ctx.clock.elapsed();
        let mut known = self.0.lock();
        known.retain(|id, _| images.iter().any(|image| image.id == *id && !is_kept(image, ctx)));
        for image in images.iter().filter(|image| !is_kept(image, ctx)) {
            let new = Known { first_seen: now, last_used: None, bytes: image.size, is_stuck: false };
            let entry = known.entry(image.id.clone()).or_insert(new);
            if used.contains(&image.id) {
                entry.last_used = Some(now);
            }
        }
        Ok(if is_importing {
            Vec::new()
        } else {
            chosen(&known, &used, &ctx.config.settings.image_collection, bytes, now)
        })
    }
}

/// Pinned images and the pause image are kept.
fn is_kept(image: &Image, ctx: &Context) -> bool {
    let pause = ctx.config.pause_image.as_deref().unwrap_or(PAUSE_IMAGE);
    image.pinned || is_named(image, pause)
}

/// The runtime lists full names, whereas users write short ones or digests.
fn is_named(image: &Image, name: &str) -> bool {
    let full = Reference::parse(name).to_string();
    image.id == name || image.repo_tags.iter().chain(&image.repo_digests).any(|known| *known == full || known == name)
}

/// The IDs of images to remove, in order, to free `bytes`.
fn chosen(
    known: &HashMap<String, Known>,
    used: &HashSet<String>,
    policy: &Policy,
    bytes: u64,
    now: Duration,
) -> Vec<String> {
    let is_old = |image: &Known| now.saturating_sub(image.first_seen) >= policy.age_min;
    let mut free: Vec<(&String, &Known)> =
        known.iter().filter(|(id, image)| !used.contains(*id) && is_old(image)).collect();
    free.sort_by_key(|(id, image)| (image.is_stuck, image.last_used, image.first_seen, (*id).clone()));
    let mut left = bytes;
    let mut ids = Vec::new();
    for (id, image) in free {
        let unused = now.saturating_sub(image.last_used.unwrap_or(image.first_seen));
        if left == 0 && policy.unused_max.is_none_or(|max| unused <= max) {
            continue;
        }
        left = left.saturating_sub(image.bytes);
        ids.push(id.clone());
    }
    ids
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_images_are_removed_first() {
        let secs = Duration::from_secs;
        let image = |seen: u64, used: Option<u64>| Known {
            first_seen: secs(seen),
            last_used: used.map(secs),
            bytes: 10,
            is_stuck: false,
        };
        let known = HashMap::from([
            ("never".to_owned(), image(0, None)),
            ("long ago".to_owned(), image(0, Some(5))),
            ("lately".to_owned(), image(0, Some(50))),
            ("in use".to_owned(), image(0, Some(60))),
            ("just pulled".to_owned(), image(190, None)),
        ]);
        let used = HashSet::from(["in use".to_owned()]);
        let policy = Policy { high_percent: 85, low_percent: 80, age_min: secs(120), unused_max: None };
        let aging = Policy { unused_max: Some(secs(160)), ..policy };
        assert_eq!(chosen(&known, &used, &aging, 0, secs(200)), ["never", "long ago"]);

        let run = |bytes| chosen(&known, &used, &policy, bytes, secs(200));
        assert_eq!(run(0), Vec::<String>::new());
        assert_eq!(run(15), ["never", "long ago"]);
        assert_eq!(run(u64::MAX), ["never", "long ago", "lately"]);

        let mut stuck = known.clone();
        stuck.get_mut("never").unwrap().is_stuck = true;
        assert_eq!(chosen(&stuck, &used, &policy, 5, secs(200)), ["long ago"]);
    }

    #[test]
    fn an_image_is_recognized_by_its_short_name_and_its_digest() {
        let image = Image {
            repo_tags: vec!["docker.io/library/data:latest".into()],
            repo_digests: vec!["docker.io/library/data@sha256:ab".into()],
            ..Image::default()
        };
        assert!(is_named(&image, "data") && is_named(&image, "data:1@sha256:ab"));
        assert!(!is_named(&image, "data:1"));
    }

    #[test]
    fn the_runtime_says_where_its_images_are() {
        use k8s_cri::v1::{FilesystemIdentifier, FilesystemUsage};

        let directory = |mountpoint: &str| {
            let fs_id = Some(FilesystemIdentifier { mountpoint: mountpoint.into() });
            let image_filesystems = vec![FilesystemUsage { fs_id, ..FilesystemUsage::default() }];
            directory_of(ImageFsInfoResponse { image_filesystems, ..ImageFsInfoResponse::default() })
        };
        assert_eq!((directory("/var/lib/containers"), directory("")), (Some("/var/lib/containers".into()), None));
    }
}
