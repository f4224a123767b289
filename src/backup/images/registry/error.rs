//! Errors in the form that registry clients show to their users.

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};

use skiff_object::Status;
use skiff_runtime::images::cluster::api::Refusal;

#[derive(Debug)]
pub struct Error {
    status: StatusCode,
    /// One of the codes of the OCI distribution specification.
    code: &'static str,
    message: String,
}

impl Error {
    pub fn new(status: StatusCode, code: &'static str, message: impl ToString) -> Self {
        Self { status, code, message: message.to_string() }
    }

    pub fn invalid(code: &'static str, message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, code, message)
    }

    pub fn not_found(code: &'static str, message: impl ToString) -> Self {
        Self::new(StatusCode::NOT_FOUND, code, message)
    }

    pub fn no_route() -> Self {
        Self::not_found("UNSUPPORTED", "the registry has no such path")
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        // Clients repeat a request after a status of 500 or more, and some then hide its message.
        let (status, code) = match refusal {
            Refusal::NoRoom(_) => (StatusCode::PAYLOAD_TOO_LARGE, "SIZE_INVALID"),
            Refusal::Damaged(_) => (StatusCode::BAD_REQUEST, "DIGEST_INVALID"),
            Refusal::OtherOffset(_) => (StatusCode::RANGE_NOT_SATISFIABLE, "BLOB_UPLOAD_INVALID"),
            Refusal::Lacks(_) | Refusal::Unsupported | Refusal::Failed(_) => (StatusCode::CONFLICT, "UNSUPPORTED"),
            Refusal::Unreachable(_) => (StatusCode::SERVICE_UNAVAILABLE, "UNSUPPORTED"),
        };
        Self::new(status, code, refusal)
    }
}

impl From<&Status> for Error {
    fn from(status: &Status) -> Self {
        let http = StatusCode::from_u16(status.code()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let code = match http {
            StatusCode::UNAUTHORIZED => "UNAUTHORIZED",
            StatusCode::FORBIDDEN => "DENIED",
            StatusCode::TOO_MANY_REQUESTS => "TOOMANYREQUESTS",
            _ => "UNSUPPORTED",
        };
        Self::new(http, code, &status.message)
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::from(&status)
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let body = serde_json::json!({"errors": [{"code": self.code, "message": self.message}]}).to_string();
        let mut response = (self.status, [(header::CONTENT_TYPE, "application/json")], body).into_response();
        if self.status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"skiff\""));
        }
        response
    }
}
