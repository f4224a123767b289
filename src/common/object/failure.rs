//! Lets HTTP handlers return a [`Status`] as their error. Rust allows the implementation only in the crate of the type.

use std::sync::Arc;

use axum_core::body::Body;
use axum_core::response::{IntoResponse, Response};

use crate::Status;

/// An error in the extensions of an empty response, on its way to the API server's error layer.
#[derive(Clone)]
pub struct Failure(pub Arc<Status>);

impl IntoResponse for Status {
    fn into_response(self) -> Response {
        let mut answer = Response::new(Body::empty());
        answer.extensions_mut().insert(Failure(Arc::new(self)));
        answer
    }
}
