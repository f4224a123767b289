//! Keeps the settings of the cluster in its store, and brings them to every machine while it runs.
//!
//! `skiff-config` defines the settings, and the rule for changing them. See `docs/development/design/settings.md`.

pub mod command;
mod drill;
pub mod duties;
mod follower;
mod leader;
mod listing;
mod mistakes;
mod restarting;
mod routes;
mod server;

use std::sync::Arc;

use tokio::sync::watch;

use skiff_base::health::Fault;
use skiff_config::shared::Shared;

pub use follower::{Follower, Servers};
pub use restarting::restarting;
pub use routes::routes;
pub use server::{SettingsServer, Setup};

/// The settings that this machine uses now.
pub type Current = watch::Receiver<Arc<Shared>>;

/// Users read and change the settings here.
const PATH: &str = "/v1-skiff/settings";
/// Servers send changes to the leader here.
const CHANGE_PATH: &str = "/v1-skiff/settings/change";
const NODE_PATH: &str = "/v1-skiff/settings/node";
const WITNESS_PATH: &str = "/v1-skiff/settings/witness";

static NOT_APPLIED: Fault = Fault::error(
    "SettingsNotApplied",
    "this machine cannot use the settings of the cluster, and goes on with the previous ones",
    "Correct the setting with `skiff config set`, or give this machine what it lacks.",
);

/// Replaces the settings in `current`, unless they have the same values.
fn publish(current: &watch::Sender<Arc<Shared>>, shared: Shared) {
    let old = current.borrow().values.clone();
    let names = std::collections::BTreeSet::from_iter(old.0.keys().chain(shared.values.0.keys()));
    let changed = Vec::from_iter(names.into_iter().filter(|name| old.get(name) != shared.values.get(name)));
    if !changed.is_empty() {
        tracing::info!(?changed, "applying new settings of the cluster");
        current.send_replace(Arc::new(shared));
    }
}
