//! Reads the requests to skiff's own endpoints.

use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Bytes, Incoming};

use super::answer::Failure;

/// Fails for another method than POST, and for a longer body.
pub async fn body(request: Request<Incoming>, bytes_max: usize) -> Result<Bytes, Failure> {
    if request.method() != Method::POST {
        return Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, "want POST"));
    }
    let body = Limited::new(request.into_body(), bytes_max).collect().await;
    Ok(body.map_err(|error| Failure::bad_request(error.to_string()))?.to_bytes())
}
