//! Node controllers: health monitoring, pod eviction and pod CIDR allocation.

pub(crate) mod autonomy;
pub(crate) mod eviction;
pub mod failover;
pub mod ipam;
pub mod lifecycle;
pub(crate) mod podgc;
pub mod spread;
mod stateless;
mod taints;
pub(crate) mod terminated;
pub mod zones;
