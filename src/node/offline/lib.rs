//! Keeps a node working without its servers, and its traffic small. See `docs/development/design/offline.md`.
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
