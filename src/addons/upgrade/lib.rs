//! Upgrades nodes as `Plan` objects (`upgrade.cattle.io/v1`) specify.
//!
//! The controller on the leader chooses nodes, drains them and writes a request into their Node objects. Each node runs
//! its own upgrade command and writes back the result. Only a version number reaches that command: the address of the
//! releases and their key are settings of the machine, and nothing in the API can change them.

mod channel;
mod command;
mod controller;
mod node;
mod request;
mod version;

use std::sync::Arc;

pub use command::UpgradeCommand;
pub use node::NodeUpgrader;

use skiff_base::service::Scope;
use skiff_client::{Cache, Client, EventRecorder};
use skiff_controllers::runtime::{self, Servers, Settings};
use skiff_object::{Kind, User};
use tokio::sync::watch;

pub static PLAN: Kind = Kind::fixed("upgrade.cattle.io", "v1", "Plan", "plans", true);

/// Starts the parts that run on the leader. `command` resolves channels.
pub fn start(
    scope: &Scope,
    cache: &Arc<Cache>,
    client: &Client,
    recorder: &EventRecorder,
    command: UpgradeCommand,
    servers: watch::Receiver<Servers>,
) {
    let settings = Settings { servers: Some(servers), ..Settings::default() };
    runtime::start(scope, cache, client, recorder, settings, &[&controller::CONTROLLER]);
    let client = client.acting_as(User::named(controller::CONTROLLER.name, &["system:authenticated"]));
    let cache = cache.clone();
    scope.supervise("upgrade channels", move || channel::run(cache.clone(), client.clone(), command.clone()));
}
