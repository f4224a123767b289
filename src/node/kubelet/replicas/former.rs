//! Erases a node's copies that the leader has given up. Their disk may fail or hang, which must not hold up the protocol.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};

use super::keeper::{Keeper, StepError};
use super::store;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_volume_api::replicated::{Content, Fate, Replica, ReplicatedVolume};

/// A later round takes a result that needs longer.
const PATIENCE: Duration = Duration::from_millis(200);

/// Says whether the copy is gone.
pub(super) type Removal = Shared<BoxFuture<'static, Result<bool, String>>>;

impl Keeper {
    /// Also reports the kept copies that a person has removed.
    ///
    /// None of them has a resource, because the record names the only copy that may have one.
    pub async fn erase_former_copies(&mut self, volume: &ReplicatedVolume) -> Result<(), StepError> {
        let mut status = volume.status.clone();
        for copy in status.copies.iter_mut().filter(|copy| matches!(copy.fate, Fate::Erased | Fate::Kept)) {
            if copy.node != self.ctx.config.node_name {
                continue;
            }
            let removal = self.removals.remove(&copy.id).unwrap_or_else(|| self.begin_removal(copy));
            match tokio::time::timeout(PATIENCE, removal.clone()).await {
                Ok(Ok(true)) => copy.report.content = Content::Missing,
                Ok(Ok(false)) => (),
                Ok(Err(why)) => copy.report.message = why,
                Err(_) => drop(self.removals.insert(copy.id, removal)),
            }
        }

        if status != volume.status {
            store::write(&self.ctx.client, volume, &status).await?;
        }
        Ok(())
    }

    fn begin_removal(&self, copy: &Replica) -> Removal {
        let files = self.files_of(copy).map_err(|error| error.to_string());
        let is_erased = copy.fate == Fate::Erased;
        let removal = Scope::blocking(move || match is_erased {
            true => files?.erase().map(|()| true).map_err(|error| ErrorChain(&error).to_string()),
            false => Ok(files?.dir.try_exists().is_ok_and(|exists| !exists)),
        });
        removal.boxed().shared()
    }
}
