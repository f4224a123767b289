//! The Kubernetes client of all components, like client-go. The API server can be in this process or remote.
//!
//! [`Client`] sends requests, [`Cache`] watches resources and provides [`Snapshot`]s of them, [`EventRecorder`] records
//! events.

mod assumed;
pub mod backend;
pub mod cache;
mod client;
mod correlate;
mod custom;
pub mod devices;
mod events;
pub mod identity;
mod indexer;
mod label_index;
mod list_watch_update;
mod metrics;
pub mod mirror;
mod object_view;
mod object_watches;
pub mod outage;
pub mod quarantine;
mod reflector;
pub mod remote;
pub mod snapshot;
mod subscription;
pub mod volumes;

pub use backend::{Backend, WatchStream};
pub use cache::{Cache, WatchSelector};
pub use client::{Client, DeleteOptions, Propagation, target};
pub use events::{EventRecorder, EventType, ObjectEvent};
pub use indexer::{Index, Indexer};
pub use object_view::ObjectView;
pub use object_watches::ObjectWatches;
pub use snapshot::Snapshot;
pub use subscription::{Change, Subscription};
