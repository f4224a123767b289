//! The server's side of `skiff certificate rotate` and `rotate-ca`.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::agents;
use crate::cluster::{ClusterServer, Feature, Member, parse_body};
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
pub(crate) const STAGE: &str = "/v1-skiff/certificates/stage";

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
    /// The sender has just generated the CAs. They must not replace those that another server has generated meanwhile.
    #[serde(default)]
    is_generated: bool,
}

type Server = State<Arc<ClusterServer>>;

/// Responds with the names of the rotated certificates.
pub async fn rotate(State(server): Server, body: Body) -> Result<Reply, Status> {
    let names: Vec<String> = parse_body(&read_body(body).await?)?;
    let rotated = Scope::blocking(move || server.certificates.rotate(&names, server.api.now().as_secs())).await?;
    Ok(Reply::json(&rotated))
}

/// Stages the next authorities on all servers, after all have accepted them. Responds with the servers' names.
pub(crate) async fn rotate_ca(State(server): Server, body: Body) -> Result<Reply, Status> {
    static ROTATING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let request = parse_body(&read_body(body).await?)?;
    let _rotating = ROTATING.lock().await;
    server.require(Feature::ROTATION)?;
    let is_finish = matches!(request, RotateCaRequest::Finish);
    let (pki, now_secs) = (server.pki.clone(), server.api.now().as_secs());
    let (files, is_generated) = Scope::blocking(move || next_files(&pki, request, now_secs)).await.map_err(conflict)?;
    if is_finish {
        check_agents(&server).await?;
    }

    let (store, peers) = (&server.api.store, &server.peer_client);
    let mut servers = server.other_servers();
    servers.extend(peers.own());
    // All senders use this order, so the first server decides between two commands that run at once.
    servers.sort_by_key(Member::number);

    for (dry_run, outcome) in [(true, "nothing was changed"), (false, "repeat the command before you restart a server")]
    {
        let request = serde_json::to_vec(&StageRequest { files: files.clone(), dry_run, is_generated });
        let request = Bytes::from(request.map_err(Status::internal)?);
        for member in &servers {
            let staged = match member.number() == store.id() {
                true => stage_here(&server.pki, &request).await.map(drop),
                false => {
                    peers.post(member.number(), STAGE, request.clone()).await.map(drop).map_err(|failed| failed.status)
                }
            };
            staged.map_err(|status| {
                Status::new(Reason::Conflict, format!("server {}: {}; {outcome}", member.name, status.message))
            })?;
        }
    }

    let shared = server.tokens.share_in_etcd(files).await;
    shared.map_err(|error| Status::internal(format!("{error:#}; repeat the command before you restart a server")))?;
    Ok(Reply::json(&servers.iter().map(|member| &member.name).collect::<Vec<_>>()))
}

/// Fails while an agent has only the old CAs, because finishing would lock it out.
async fn check_agents(server: &ClusterServer) -> Result<(), Status> {
    server.api.fresh("").await?;
    let Some(names) = agents::lagging(&server.api.state(), &server.pki) else { return Ok(()) };
    let why = format!(
        "these agents do not have the new CAs: {names}. Restart them after all servers, or run `kubectl delete node` for \
         those that are gone; nothing was changed"
    );
    Err(Status::new(Reason::Conflict, why))
}

pub(crate) async fn stage(State(server): Server, body: Body) -> Result<Reply, Status> {
    stage_here(&server.pki, &read_body(body).await?).await
}

pub(crate) async fn stage_here(pki: &Arc<Pki>, body: &[u8]) -> Result<Reply, Status> {
    static STAGING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let (StageRequest { files, dry_run, is_generated }, pki) = (parse_body(body)?, pki.clone());
    let _staging = STAGING.lock().await;

    rotation::check(&pki, &files).map_err(conflict)?;
    let staged = rotation::staged(pki.folder()).map_err(|error| conflict(error.into()))?;
    if is_generated && staged.is_some_and(|staged| staged != files) {
        return Err(Status::new(Reason::Conflict, "other new CAs wait for its restart, so run the command there"));
    }

    if !dry_run {
        Scope::blocking(move || rotation::stage(&pki, &files))
            .await
            .map_err(|error| Status::internal(ErrorChain(&error)))?;
    }
    Ok(Reply::text("ok".to_owned()))
}

/// The files for the next start, and whether their CAs were generated just now.
fn next_files(pki: &Pki, request: RotateCaRequest, now_secs: i64) -> Result<(SharedFiles, bool), RotationError> {
    match (request, rotation::staged(pki.folder())?) {
        (RotateCaRequest::Finish, _) => Ok((rotation::finish(&pki.shared()?)?, false)),
        (RotateCaRequest::Begin(_), Some(staged)) if rotation::finish(&pki.shared()?).is_ok_and(|it| it == staged) => {
            Err(RotationError::Unfinished)
        }
        // A repeated command must not generate other keys: some server may use the staged ones already.
        (RotateCaRequest::Begin(given), Some(staged)) if given.is_empty() => Ok((staged, false)),
        (RotateCaRequest::Begin(given), _) => {
            let current = pki.shared()?;
            let next = rotation::begin(&current, &given, now_secs)?;
            let is_generated = given.is_empty() && next != current;
            Ok((next, is_generated))
        }
    }
}

fn conflict(error: RotationError) -> Status {
    Status::new(Reason::Conflict, ErrorChain(&error).to_string())
}
