//! Tells a pull that has stalled from a slow one. containerd 1.6 waits for a silent registry for ever.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::context::Context;
use crate::containerd::store::Store;

const LOOK_PERIOD: Duration = Duration::from_secs(5);
/// Other pulls may begin when no byte has arrived for so long.
const TURN_LASTS: Duration = Duration::from_secs(30);
/// containerd 1.7 gives a download up after the same time.
const DOWNLOAD_STALL_MAX: Duration = Duration::from_secs(300);
/// Neither the wait for a manifest nor the unpacking of layers shows progress, and a card takes long to unpack.
const SILENCE_MAX: Duration = Duration::from_secs(1_800);

/// Holds `turn` while the pull advances. Returns why the pull has to be given up, and never for one that advances.
pub async fn until_stalled<T>(ctx: &Context, turn: T) -> String {
    let store = Store::new(ctx.cri.channel());
    let mut turn = Some(turn);
    // Earlier pulls may have left some. Another runtime lists none.
    let mut last = store.downloads().await.ok();
    let leftovers: BTreeMap<String, i64> = last.clone().unwrap_or_default();
    let mut advanced_at = Instant::now();
    loop {
        tokio::time::sleep(LOOK_PERIOD).await;
        let Ok(downloads) = store.downloads().await else { continue };
        let is_downloading = downloads.iter().any(|(name, bytes)| leftovers.get(name) != Some(bytes));
        if last.replace(downloads.clone()) != Some(downloads) {
            advanced_at = Instant::now();
        }

        let silence = advanced_at.elapsed();
        if silence >= TURN_LASTS {
            drop(turn.take());
        }
        if silence >= if is_downloading { DOWNLOAD_STALL_MAX } else { SILENCE_MAX } {
            return format!(
                "the pull was given up, because no data has arrived for {} minutes",
                silence.as_secs() / 60
            );
        }
    }
}
