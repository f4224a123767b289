//! `/volumeMirror`: copies local volumes between nodes, fences and inspects them. Requires the permission to run commands
//! in every container of the node.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use futures_util::future::try_join_all;
use http::{Request, StatusCode};
use hyper::body::{Bytes, Incoming};
use k8s_cri::v1::ContainerState;

use super::answer::{self, Answer, Failure};
use super::post;
use crate::context::Context;
use crate::pods::hidden;
use crate::pods::make::names;
use skiff_base::service::Scope;
use skiff_cri::client::CriError;
use skiff_object::StringMap;
use skiff_object::tree::to_tree;
use skiff_volume_api::mirror::{self as wire, Action, Fence, Inspect};
use skiff_volumes::mirror::{self, MirrorError, Node};
use skiff_volumes::{operations, uncompared};

pub async fn serve(ctx: &Context, request: Request<Incoming>) -> Result<Answer, Failure> {
    let is_inspection = request.uri().path().trim_end_matches('/') == wire::INSPECT_PATH;
    let body = post::body(request, wire::BODY_BYTES_MAX).await?;
    let invalid = |error: serde_json::Error| Failure::bad_request(error.to_string());

    if is_inspection {
        let request: Inspect = serde_json::from_slice(&body).map_err(invalid)?;
        let states = Scope::blocking(move || mirror::inspect(&request)).await;
        return Ok(answer::json(&to_tree(&states.map_err(|error| failure(&error, "cannot inspect volumes"))?)));
    }
    let (request, data) = wire::decode::<wire::Request>(&body).map_err(invalid)?;
    let answer = execute(ctx, request, body.slice_ref(data)).await?;
    Ok(answer::bytes(StatusCode::OK, "application/octet-stream", answer.into()))
}

async fn execute(ctx: &Context, request: wire::Request, data: Bytes) -> Result<Vec<u8>, Failure> {
    let lock = operations::lock(&ctx.volumes, request.path.as_ref()).await;
    if matches!(request.action, Action::Fence) {
        let pods = pods_that_mount(ctx, request.path.as_ref()).await;
        let pods = pods.map_err(|error| Failure::internal(error.to_string()))?;
        if !pods.is_empty() {
            return Ok(wire::encode(&Fence::InUse { pods }, &[]));
        }
    }

    let now_seconds = i64::try_from(ctx.clock.wall_nanos() / 1_000_000_000).unwrap_or(0);
    let node = Node { state: ctx.paths.kubelet.clone(), pods: ctx.paths.pods(), now_seconds };
    let mirrors = ctx.volumes.volume_mirrors.clone();
    let data_dir = ctx.paths.data_dir().to_owned();
    Scope::blocking(move || {
        let _alone = lock;
        if matches!(request.action, Action::Read { position: None, .. }) {
            // A move that retried would block the comparison that ends the hold.
            uncompared::check(&data_dir, request.path.as_ref()).map_err(|error| {
                let refused = StatusCode::from_u16(wire::REFUSED).expect("a status");
                Failure::new(refused, format!("{}: {error}", request.path))
            })?;
        }
        mirrors.execute(&node, &request, &data).map_err(|error| failure(&error, &request.path))
    })
    .await
}

/// Finds also those without a record of their use: pods with a `hostPath` in the volume, and those of an older version.
async fn pods_that_mount(ctx: &Context, volume: &Path) -> Result<Vec<String>, CriError> {
    let mut containers = ctx.cri.containers(&StringMap::default()).await?;
    let hidden = hidden::running(ctx, &StringMap::default(), &containers).await?;
    containers.retain(|container| container.state != ContainerState::ContainerExited as i32);
    // At once, since an application is down meanwhile.
    let statuses = try_join_all(containers.iter().map(|container| ctx.cri.container(&container.id))).await?;

    let mut users = Vec::from_iter(hidden.into_iter().map(|record| (record.labels, record.host_paths)));
    for (container, status) in containers.into_iter().zip(statuses) {
        let Some(status) = status else { continue };
        users.push((container.labels, status.mounts.into_iter().map(|mount| PathBuf::from(mount.host_path)).collect()));
    }

    let mut pods = BTreeSet::new();
    for (labels, sources) in users {
        let volume = volume.to_owned();
        if Scope::blocking(move || sources.iter().any(|source| mirror::fence::shows(source, &volume))).await {
            let namespace = labels.get(names::POD_NAMESPACE).map_or("", String::as_str);
            let name = labels.get(names::POD_NAME).map_or("", String::as_str);
            pods.insert(format!("{namespace}/{name}"));
        }
    }
    Ok(pods.into_iter().collect())
}

fn failure(error: &MirrorError, about: &str) -> Failure {
    let status = StatusCode::from_u16(error.code()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    Failure::new(status, format!("{about}: {error}"))
}
