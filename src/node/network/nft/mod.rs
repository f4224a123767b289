//! nftables: typed expressions, atomic transactions, and tables that are updated incrementally.

pub(crate) mod expr;
pub mod monitor;
mod program;
mod report;
mod table;
#[cfg(test)]
pub(crate) mod testing;
mod transaction;

use std::net::IpAddr;

use ipnet::IpNet;
use nftables::types::NfFamily;

pub(crate) use self::program::run;
pub use self::program::use_programs;
pub(crate) use self::report::Reporter;
pub use self::report::{SOURCE_FILTER_FAILS, UNFIT_HOST_NFT};
pub(crate) use self::table::Rules;
pub use self::table::{ApplyError, Table};
pub(crate) use self::transaction::Transaction;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    pub fn of(ip: IpAddr) -> Self {
        if ip.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    pub(crate) fn of_network(network: &IpNet) -> Self {
        Self::of(network.addr())
    }

    /// Name of the protocol header.
    pub fn header(self) -> &'static str {
        match self {
            Self::V4 => "ip",
            Self::V6 => "ip6",
        }
    }

    /// Family of tables that process only these packets.
    pub(crate) fn of_tables(self) -> NfFamily {
        match self {
            Self::V4 => NfFamily::IP,
            Self::V6 => NfFamily::IP6,
        }
    }
}
