//! The server's side of `skiff snapshot save`.

use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Backup, BackupError};
use skiff_base::error::ErrorChain;
use skiff_object::{Reason, Status};

/// Endpoint that saves a snapshot.
pub const PATH: &str = "/v1-skiff/snapshot";

/// Request to save a snapshot, and the response.
#[derive(Debug, Serialize, Deserialize)]
pub struct SaveRequest {
    pub name: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SaveResponse {
    pub path: PathBuf,
    pub bytes: u64,
    pub revision: u64,
    pub url: Option<String>,
}

/// Handles a request to save a snapshot.
pub async fn take(backup: &Arc<Backup>, request: SaveRequest) -> Result<SaveResponse, Status> {
    let good = |byte: u8| byte.is_ascii_alphanumeric() || b"-.".contains(&byte);
    if request.name.is_empty() || request.name.len() > 100 || !request.name.bytes().all(good) {
        return Err(Status::bad_request(format!(
            "invalid name {:?}: expected letters, digits, '-' and '.'",
            request.name
        )));
    }
    let failed = |error: BackupError| match error {
        full @ BackupError::NoSpace { .. } => Status::new(Reason::ServiceUnavailable, full.to_string()),
        error => Status::internal(ErrorChain(&error)),
    };
    let taken = backup.take(&request.name).await.map_err(failed)?;
    Ok(SaveResponse { path: taken.path, bytes: taken.bytes, revision: taken.revision, url: taken.url })
}
