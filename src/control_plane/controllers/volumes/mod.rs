//! The controllers of PersistentVolumes. The rules that they share with the scheduler are in [`skiff_client::volumes`].
//!
//! A binding has four writes: the volume's `claimRef`, its phase, the claim's `volumeName`, its phase. The [`matcher`] or
//! the scheduler makes the first for a free volume, and a provisioner for a new one. [`claims`] makes the others.

pub(crate) mod attach;
pub mod claims;
pub(crate) mod expand;
pub(crate) mod matcher;
pub(crate) mod protection;
pub(crate) mod reclaim;
#[cfg(test)]
mod tests;

/// The identity of the controllers that upstream has as one.
const BINDER: &str = "persistent-volume-binder";
const BINDER_COMPONENT: &str = "persistentvolume-controller";
