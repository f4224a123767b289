//! Node controllers: health monitoring, pod eviction and pod CIDR allocation.

pub(crate) mod autonomy;
pub mod eviction;
pub mod failover;
pub mod ipam;
pub mod lifecycle;
pub mod podgc;
pub mod spread;
mod taints;
pub mod terminated;
pub mod zones;
