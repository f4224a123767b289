//! The node's side of fail-over: it holds a lease for the pods that may run only once, and ends them without it.
//!
//! `holder` renews the lease, `gate` keeps such pods from starting without it, and the process [`guard`] kills them or
//! lets the machine be reset. See `docs/development/design/failover.md`.

mod exclusive;
mod failures;
pub(crate) mod gate;
pub mod guard;
mod guard_link;
mod holder;
pub(crate) mod killed;
mod refusals;
pub(crate) mod remains;
mod resets;
mod softdog;
mod watchdog;

pub(crate) use gate::Gate;
pub(crate) use holder::set_stopping;
pub use holder::{CANNOT_FENCE, LEASE_REFUSED, Setup, give_back};

/// The time since the boot, with the time in which the machine has slept. All its processes share this clock.
fn uptime() -> std::time::Duration {
    nix::time::ClockId::CLOCK_BOOTTIME.now().expect("Linux has had this clock since 2.6.39").into()
}
