//! A repository that seems to have only some of its snapshots. `restic check` cannot be told which ones to look at.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};

use crate::{Backend, Body};

/// Never use a view for a prune, which would erase the data of the other snapshots.
pub struct View {
    pub backend: Arc<dyn Backend>,
    pub snapshot_ids: Vec<String>,
}

impl Backend for View {
    fn send(&self, request: Request<Body>) -> BoxFuture<'_, io::Result<Response<Body>>> {
        if request.method() != Method::GET || request.uri().path() != "/snapshots/" {
            return self.backend.send(request);
        }
        Box::pin(async move {
            // In version 1 of the protocol, a listing has only names.
            let listing = Bytes::from(serde_json::to_vec(&self.snapshot_ids)?);
            Ok(Response::new(Full::new(listing).map_err(|never| match never {}).boxed_unsync()))
        })
    }
}
