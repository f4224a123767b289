//! Filter and score plugins, one file per concern.

pub mod affinity;
pub mod basic;
pub mod devices;
pub mod images;
pub mod resources;
pub mod spread;
pub mod volumes;
