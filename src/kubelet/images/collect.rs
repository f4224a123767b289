//! Image garbage collection: removes unused images under disk pressure, least recently used first.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use k8s_cri::v1::{Image, ImageSpec};

use crate::containerd::image::PAUSE_IMAGE;
use crate::context::{Context, ContextRef};
use crate::cri::CriResult;
use crate::lock;
use crate::metrics;
use crate::pods::manager::Pods;
use crate::usage::disk::Disk;
use skiff_base::error::ErrorChain;
use skiff_object::StringMap;

const PERIOD: Duration = Duration::from_secs(300);
/// The default of [`Policy::high_percent`].
pub const HIGH_PERCENT: u64 = 85;

#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// Disk usage that starts the collection. 100 disables it.
    pub high_percent: u64,
    /// Disk usage that ends it.
    pub low_percent: u64,
    /// Of removed images.
    pub age_min: Duration,
    /// An image that is unused for so long is removed, however much space there is.
    pub unused_max: Option<Duration>,
}

/// Tracks when images were last used.
#[derive(Default)]
pub struct Collector(Mutex<HashMap<String, Known>>);

/// Times of the running clock.
#[derive(Clone, Copy, Debug)]
struct Known {
    first_seen: Duration,
    last_used: Option<Duration>,
    bytes: u64,
}

/// Runs image garbage collection.
pub async fn run(ctx: ContextRef, pods: Arc<Pods>, collector: Arc<Collector>) {
    let Policy { high_percent, low_percent, .. } = ctx.config.settings.image_collection;
    loop {
        if let Some(disk) = Disk::of(&ctx.paths.containerd) {
            let is_full = high_percent < 100 && disk.used_percent() >= high_percent;
            let target = (disk.used_bytes + disk.available_bytes) / 100 * low_percent;
            let excess = if is_full { disk.used_bytes.saturating_sub(target) } else { 0 };
            collector.free(&ctx, &pods, excess).await;
        }
        tokio::time::sleep(PERIOD).await;
    }
}

impl Collector {
    /// Removes all unused images.
    pub async fn free_all(&self, ctx: &Context, pods: &Pods) {
        self.free(ctx, pods, u64::MAX).await;
    }

    /// Removes unused images to free `bytes`; with 0, only those that are unused for too long.
    async fn free(&self, ctx: &Context, pods: &Pods, bytes: u64) {
        let due = match self.due(ctx, pods, bytes).await {
            Ok(due) => due,
            Err(error) => return tracing::warn!(%error, "cannot list the images in use"),
        };
        for image in due {
            tracing::info!(image, "removing an unused image");
            let spec = ImageSpec { image: image.clone(), ..Default::default() };
            match ctx.cri.remove_image(spec).await {
                Ok(()) => {
                    ctx.counts.add(&metrics::COLLECTED_IMAGES, &[if bytes > 0 { "space" } else { "age" }]);
                    lock(&self.0).remove(&image);
                }
                Err(error) => tracing::warn!(image, %error, "cannot remove an image"),
            }
        }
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
            let names = |image: &&Image| {
                volume.image.as_ref().is_some_and(|source| image.repo_tags.contains(&source.reference))
            };
            used.extend(images.iter().find(names).map(|image| image.id.clone()));
        }
        let pinned = super::folder::pinned(&ctx.images);
        let is_pinned =
            |image: &&Image| image.repo_tags.iter().chain(&image.repo_digests).any(|name| pinned.contains(name));
        used.extend(images.iter().filter(is_pinned).map(|image| image.id.clone()));
        let now = ctx.clock.elapsed();
        let mut known = lock(&self.0);
        known.retain(|id, _| images.iter().any(|image| image.id == *id));
        for image in images.iter().filter(|image| !is_kept(image, ctx)) {
            let entry =
                known.entry(image.id.clone()).or_insert(Known { first_seen: now, last_used: None, bytes: image.size });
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
    image.pinned || image.repo_tags.iter().any(|tag| tag == pause)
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
    free.sort_by_key(|(id, image)| (image.last_used, image.first_seen, (*id).clone()));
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
        let image =
            |seen: u64, used: Option<u64>| Known { first_seen: secs(seen), last_used: used.map(secs), bytes: 10 };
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
    }
}
