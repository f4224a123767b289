//! What skiff's own commands share: requests as the administrator, tables and sizes.

pub mod context;
pub mod expiry;
pub mod output;
mod requests;
pub mod sizes;
pub mod table;

pub use requests::{USER, client, connect, exchange, login, read_kubeconfig, send};
