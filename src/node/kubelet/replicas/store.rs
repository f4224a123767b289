//! Reads and writes the object of a volume. Neither an offline copy nor a server without a quorum answers these calls.

use std::time::Duration;

use skiff_client::Client;
use skiff_client::identity::Identity;
use skiff_object::kind::CONFIG_MAP;
use skiff_object::{Reason, Status};
use skiff_volume_api::replicated::{self, REPLICATED_VOLUME, ReplicatedVolume};

const CALL_TIMEOUT: Duration = Duration::from_secs(6);

/// A volume as the store had it a moment ago.
pub struct Stored {
    pub volume: ReplicatedVolume,
    pub incarnation: String,
}

pub async fn read(client: &Client, name: &str) -> Result<Stored, Status> {
    let object = in_time(client.get_current(&REPLICATED_VOLUME, "", name)).await?;
    let volume = ReplicatedVolume::read(&object).map_err(|error| Status::new(Reason::Invalid, error.to_string()))?;

    // This comes second, so that a restore between the two reads voids the record.
    let key = Identity::record_key();
    let record = match in_time(client.get_current(&CONFIG_MAP, key.namespace(), key.name())).await {
        Err(status) if status.is(Reason::NotFound) => None,
        // The caller takes a refusal for the end of the volume.
        found => Some(found.map_err(|status| Status::internal(status.message))?),
    };
    Ok(Stored { volume, incarnation: replicated::incarnation(record.as_ref()) })
}

/// Succeeds only if the answer shows this status, stored on top of `volume`.
pub async fn write(client: &Client, volume: &ReplicatedVolume, status: &replicated::Status) -> Result<(), Status> {
    let object = in_time(client.update_status(&REPLICATED_VOLUME, volume.with_status(status))).await?;
    // The server also reports success for a write that admission has changed.
    let is_stored = ReplicatedVolume::read(&object).is_ok_and(|stored| stored.status.record == status.record);
    if is_stored { Ok(()) } else { Err(Status::new(Reason::Invalid, "the server has stored another record")) }
}

async fn in_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let late = |_| Status::new(Reason::Timeout, "no server has answered in time");
    tokio::time::timeout(CALL_TIMEOUT, call).await.map_err(late)?
}
