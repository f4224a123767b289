//! The paths under which releases have exported the crates. The product imports each crate by its own name.

mod gate;

pub use skiff_apiserver as api;
pub use skiff_backup as backup;
pub use skiff_controllers as controllers;
pub use skiff_dashboard as dashboard;
pub use skiff_ingress as ingress;
pub use skiff_kubectl as cli;
pub use skiff_metrics_api as metrics_api;
pub use skiff_migrate as migrate;
pub use skiff_network::proxy;
pub use skiff_object as object;
pub use skiff_resources as resources;
pub use skiff_scheduler as scheduler;
pub use skiff_security as security;
#[cfg(feature = "sim")]
pub use skiff_sim as sim;
pub use skiff_store as store;
pub use skiff_transport as transport;
pub use skiff_tunnel as tunnel;
pub use skiff_upgrade as upgrade;

// These keep the paths that their parts had in releases, whichever crate has them now.

pub mod base {
    pub use skiff_base::*;
    pub use skiff_network::nft;
    pub use skiff_sandbox as child;
    pub use skiff_transport::{http1, listener, resolver, spdy, websocket};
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

pub mod kubelet {
    pub use skiff_kubelet::*;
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
