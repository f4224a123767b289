//! Tells an outage of the servers from other failures of a request.

use skiff_object::{Reason, Status};

/// Whether a request has failed for the lack of a server that accepts this node.
pub fn is_outage(status: &Status) -> bool {
    matches!(status.reason, Reason::ServiceUnavailable | Reason::Timeout | Reason::Unauthorized)
}

/// Logs a request that will be repeated. An outage is logged once elsewhere, and not for every request.
pub fn log_failure(status: &Status, what: std::fmt::Arguments<'_>) {
    if is_outage(status) {
        tracing::debug!(error = %status, "{what}");
    } else {
        tracing::warn!(error = %status, "{what}");
    }
}
