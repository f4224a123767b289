//! Runs the protocol of replicated volumes on an imitation of DRBD, under seeded faults. Not part of the product.
//!
//! `real/main.rs` repeats such runs with the kernel's module, and compares the two after every operation.

pub mod drbd;
pub mod faults;
mod generations;
#[cfg(test)]
mod tests;
pub mod weakness;
pub mod world;
