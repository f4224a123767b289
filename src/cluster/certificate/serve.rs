//! The server's side of `skiff certificate rotate` and `rotate-ca`.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cluster::{ClusterServer, parse_body};
use skiff_apiserver::answer::read_body;
use skiff_apiserver::extension::Reply;
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;
use skiff_object::{Reason, Status};
use skiff_security::pki::{Pki, SharedFiles};
use skiff_security::rotation::{self, RotationError};

/// For administrators.
pub const ROTATE: &str = "/v1-skiff/certificates/rotate";
pub const ROTATE_CA: &str = "/v1-skiff/certificates/rotate-ca";
/// For other servers.
pub const STAGE: &str = "/v1-skiff/certificates/stage";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RotateCaRequest {
    /// With the user's files, if any.
    Begin(SharedFiles),
    Finish,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StageRequest {
    files: SharedFiles,
    dry_run: bool,
}

type Server = State<Arc<ClusterServer>>;

/// Responds with the names of the rotated certificates.
pub async fn rotate(State(server): Server, body: Body) -> Result<Reply, Status> {
    let names: Vec<String> = parse_body(&read_body(body).await?)?;
    let rotated = Scope::blocking(move || server.certificates.rotate(&names, server.api.now().as_secs())).await?;
    Ok(Reply::json(&rotated))
}

/// Stages the next authorities on all servers, after all have accepted them. Responds with the servers' names.
pub async fn rotate_ca(State(server): Server, body: Body) -> Result<Reply, Status> {
    static ROTATING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let request = parse_body(&read_body(body).await?)?;
    let _rotating = ROTATING.lock().await;
    let (pki, now_secs) = (server.pki.clone(), server.api.now().as_secs());
    let files = Scope::blocking(move || next_files(&pki, request, now_secs)).await.map_err(conflict)?;
    let (store, peers) = (&server.api.store, &server.peer_client);
    let members = store.members().borrow().clone();
    let mut others = peers.directory().all_stored();
    others.retain(|it| it.number() != store.id() && members.contains(it.number()));
    for (dry_run, outcome) in [(true, "nothing was changed"), (false, "repeat the command before you restart a server")]
    {
        let request = serde_json::to_vec(&StageRequest { files: files.clone(), dry_run });
        let request = Bytes::from(request.map_err(Status::internal)?);
        stage_here(&server.pki, &request).await?;
        for other in &others {
            peers.post(other.number(), STAGE, request.clone()).await.map_err(|failed| {
                Status::new(Reason::Conflict, format!("server {}: {}; {outcome}", other.name, failed.status.message))
            })?;
        }
    }
    let shared = server.tokens.share_in_etcd(files).await;
    shared.map_err(|error| Status::internal(format!("{error:#}; repeat the command before you restart a server")))?;
    Ok(Reply::json(&peers.own().iter().chain(&others).map(|member| &member.name).collect::<Vec<_>>()))
}

pub async fn stage(State(server): Server, body: Body) -> Result<Reply, Status> {
    stage_here(&server.pki, &read_body(body).await?).await
}

pub async fn stage_here(pki: &Arc<Pki>, body: &[u8]) -> Result<Reply, Status> {
    let (StageRequest { files, dry_run }, pki) = (parse_body(body)?, pki.clone());
    rotation::check(&pki, &files).map_err(conflict)?;
    if !dry_run {
        Scope::blocking(move || rotation::stage(&pki, &files))
            .await
            .map_err(|error| Status::internal(ErrorChain(&error)))?;
    }
    Ok(Reply::text("ok".to_owned()))
}

fn next_files(pki: &Pki, request: RotateCaRequest, now_secs: i64) -> Result<SharedFiles, RotationError> {
    match (request, rotation::staged(pki.folder())?) {
        (RotateCaRequest::Finish, _) => rotation::finish(&pki.shared()?),
        (RotateCaRequest::Begin(_), Some(staged)) if rotation::finish(&pki.shared()?).is_ok_and(|it| it == staged) => {
            Err(RotationError::Unfinished)
        }
        // A repeated command must not generate other keys: some server may use the staged ones already.
        (RotateCaRequest::Begin(given), Some(staged)) if given.is_empty() => Ok(staged),
        (RotateCaRequest::Begin(given), _) => rotation::begin(&pki.shared()?, &given, now_secs),
    }
}

fn conflict(error: RotationError) -> Status {
    Status::new(Reason::Conflict, ErrorChain(&error).to_string())
}
