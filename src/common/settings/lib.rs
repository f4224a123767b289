//! The settings that the machines of a cluster share: its networks, and the address and the secret for joining it.

mod backend;
mod joining;
mod network;

pub use backend::Backend;
pub use joining::{SecretText, ServerUrl};
pub use network::{NetworkConfig, nth_address};
