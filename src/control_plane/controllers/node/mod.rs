//! Node controllers: health monitoring, pod eviction and pod CIDR allocation.

pub(crate) mod autonomy;
pub mod eviction;
pub mod ipam;
pub mod lifecycle;
pub mod podgc;
mod taints;
pub mod terminated;
pub mod zones;
