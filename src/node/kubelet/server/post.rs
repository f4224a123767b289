//! Reads the requests to skiff's own endpoints.

use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Bytes, Incoming};

use super::answer::Failure;

/// Fails for another method than POST, and for a longer body.
pub async fn body(request: Request<Incoming>, bytes_max: usize) -> Result<Bytes, Failure> {
    if request.method() != Method::POST {
        return Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, "want POST"));
    }
    match Limited::new(request.into_body(), bytes_max).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(Failure::bad_request(error.to_string())),
        // Servers take a bad request for one that this version does not know, and would not repeat it.
        Err(error) => Err(Failure::new(StatusCode::REQUEST_TIMEOUT, error.to_string())),
    }
}
