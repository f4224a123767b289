//! What `skiff certificate` and `skiff status` need: the certificates of this machine, and the server's side of rotations.

pub mod administrator;
pub mod agents;
pub mod list;
pub mod serve;
