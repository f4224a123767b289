//! Keeps a node working without its servers, and its traffic small. See `docs/design/offline.md`.
//!
//! An [`Uplink`] is a backend in front of the servers. It keeps a copy of what it has listed, watched and read, and
//! answers from it while no server does. Its clients see ordinary lists and watches.

mod collection;
mod copy;
mod journal;
mod link;
mod needs;
mod prefetch;
#[cfg(test)]
mod tests;
mod uplink;

pub use journal::Storage;
pub use needs::is_kept;
pub use uplink::{Setup, Uplink};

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
