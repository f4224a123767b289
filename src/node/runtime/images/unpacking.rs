//! Makes the download and unpacking of an image give way to pods. The kubelet decides when it has to.

use std::path::PathBuf;
use std::time::Duration;

use super::context::Context;
use crate::containerd::store::{ImageError, Store};
use skiff_base::room::{self, Chore, Kind, Shortage};

/// An unpacking waits this long for room, which is a little longer than the kubelet takes to cure a shortage.
const WAIT_MAX: Duration = Duration::from_secs(15);
const POLL_PERIOD: Duration = Duration::from_millis(250);
/// containerd goes on with a cancelled call for a moment.
const CANCELLATION_TIME: Duration = Duration::from_secs(1);

pub(super) struct Unpacking {
    chore: Chore,
    dir: PathBuf,
    /// If the disk was short at the beginning, a shortage at the end is not the fault of this image.
    began_short: bool,
}

impl Unpacking {
    /// Waits for room and registers the chore. It begins despite a lasting lack of memory, since a critical pod may
    /// wait for the image.
    pub async fn begin(ctx: &Context) -> Self {
        room::wait_for_memory(1, WAIT_MAX).await;
        let dir = room::image_dir().unwrap_or_else(|| ctx.data_dir.clone());
        Self { chore: Chore::begin(Kind::Image, &dir), began_short: room::is_disk_short(&dir), dir }
    }

    /// Drops `work` if pods need its room. Also fails if what `work` has left would get a pod evicted.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Shortage> {
        // A short step can fill the disk between two looks of the kubelet.
        let has_room = async {
            while !self.began_short && room::is_disk_short(&self.dir) {
                tokio::time::sleep(POLL_PERIOD).await;
            }
        };
        let confirmed = async {
            let done = work.await;
            let _ = tokio::time::timeout(WAIT_MAX, has_room).await;
            done
        };

        tokio::select! {
            biased;
            shortage = self.chore.stopped() => {
                tokio::time::sleep(CANCELLATION_TIME).await;
                Err(shortage)
            }
            done = confirmed => Ok(done),
        }
    }

    /// As [`Self::run`], with an error after which the work is tried again.
    pub async fn step<T>(&self, work: impl Future<Output = Result<T, ImageError>>) -> Result<T, ImageError> {
        self.run(work).await.map_err(|shortage| tonic::Status::resource_exhausted(shortage.to_string()))?
    }

    /// After a stop, waits until containerd has removed what no lease and no image holds. Returns whether it was stopped.
    pub async fn end(self, ctx: &Context) -> bool {
        let is_stopped = self.chore.shortage().is_some();
        // Another runtime has no leases, and cleans up by itself.
        if is_stopped && let Ok(store) = Store::leased(ctx.cri.channel(), ctx.now()).await {
            store.release_and_collect().await;
        }
        is_stopped
    }
}
