//! The short runs of the program. Each returns what containerd expects on its standard output.

mod delete;
mod go_binary;
mod info;
mod start;

pub use delete::delete;
pub use info::info;
pub use start::start;
