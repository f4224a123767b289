//! `/localVolumes`: creates, copies, resizes and removes local volume directories. Requires the permission to run
//! commands in every container of the node.

use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;

use super::answer::{Answer, Failure, json};
use crate::context::Context;
use crate::volumes::provision;
use skiff_base::service::Scope;
use skiff_object::local_volume::LocalVolume;
use skiff_object::tree::to_tree;

const BODY_BYTES_MAX: usize = 64 * 1024;

pub async fn serve(ctx: &Context, request: Request<Incoming>) -> Result<Answer, Failure> {
    if request.method() != Method::POST {
        return Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, "want POST"));
    }
    let body = Limited::new(request.into_body(), BODY_BYTES_MAX).collect().await;
    let body = body.map_err(|error| Failure::bad_request(error.to_string()))?.to_bytes();
    let volume: LocalVolume = serde_json::from_slice(&body).map_err(|error| Failure::bad_request(error.to_string()))?;
    let state = ctx.paths.kubelet.clone();
    let copies = ctx.volume_copies.clone();
    let done = Scope::blocking(move || provision::execute(&volume, &state, &copies)).await;
    let done = done.map_err(|error| Failure::new(StatusCode::UNPROCESSABLE_ENTITY, error.to_string()))?;
    Ok(json(&to_tree(&done)))
}
