//! The paths under which releases have exported the crates. The product imports each crate by its own name.
//!
//! A module here exports its crate, and adds the items that releases had there and that another crate has now.

mod gate;
pub mod kubelet;

pub use skiff_backup as backup;
pub use skiff_controllers as controllers;
pub use skiff_dashboard as dashboard;
pub use skiff_ingress as ingress;
pub use skiff_kubectl as cli;
pub use skiff_metrics_api as metrics_api;
pub use skiff_migrate as migrate;
pub use skiff_network::proxy;
pub use skiff_scheduler as scheduler;
#[cfg(feature = "sim")]
pub use skiff_sim as sim;
pub use skiff_store as store;
pub use skiff_transport as transport;
pub use skiff_tunnel as tunnel;
pub use skiff_upgrade as upgrade;

pub mod api {
    pub use skiff_apiserver::*;

    pub mod authz {
        pub use skiff_apiserver::authz::*;
        pub use skiff_object::policy_rule::Rule;
    }

    pub mod metrics {
        pub use skiff_apiserver::metrics::*;
        pub use skiff_base::metrics::{Counter, Family, Gauge, GaugeGuard, Histogram};
    }
}

pub mod base {
    pub use skiff_base::*;
    pub use skiff_network::nft;
    pub use skiff_transport::{http1, listener, resolver, spdy, websocket};

    pub mod child {
        pub use skiff_base::host_files;
        pub use skiff_sandbox::*;
    }
}

pub mod client {
    pub use skiff_client::*;

    pub mod offline {
        pub use skiff_client::outage::*;
        pub use skiff_offline::*;
    }

    pub mod volumes {
        pub use skiff_client::volumes::*;
        pub use skiff_volume_api::{backups, jobs, mirror, relocation};
    }
}

pub mod network {
    pub use skiff_network::*;

    pub mod policy {
        pub use skiff_network::policy::*;

        pub mod gate {
            pub use crate::released::gate::*;
        }
    }
}

pub mod object {
    pub use skiff_object::*;

    pub mod time {
        pub use skiff_base::duration::show_nanos as show_go_duration;
        pub use skiff_object::time::*;
    }
}

pub mod resources {
    pub use skiff_object::names;
    pub use skiff_resources::*;
}

pub mod security {
    pub use skiff_base::hex::hex;
    pub use skiff_security::*;
}
