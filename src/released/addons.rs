//! The released paths of the addons and of backups.

pub mod backup {
    pub use skiff_backup::{Backup, BackupError, Config, KeyError, KeySource, Ledger, Place, SavedSnapshot,
        SnapshotSchedule, files};
    pub mod name { pub use skiff_backup::name::{Name, Retention, beyond_newest, is_partial_of, is_snapshot}; }
    pub mod repositories {
        pub use skiff_backup::repositories::{Destination, Error, InvalidRetention, KEY_SECRET, KeyState, KeyStore,
            Repositories, Retention, Rights, Storage, StoredKey, TOKEN_SECRET, VolumeBackupConfig};
    }
    pub mod s3 { pub use skiff_backup::s3::{BucketSnapshot, Lookup, S3, S3Config, S3Error}; }
}

pub mod dashboard { pub use skiff_dashboard::{PATH, routes}; }

pub mod ingress {
    pub use skiff_ingress::{ACME_CHALLENGES, ACME_CHALLENGES_NAMESPACE, COMPONENT, HostClaim, SecretUse, Source,
        host_claims, route_kinds, unanswered_requests};
    pub mod controller {
        use std::sync::Arc;

        use skiff_base::service::Scope;
        use skiff_client::{Cache, Client, EventRecorder};
        pub use skiff_ingress::controller::Certificates;
        use skiff_ingress::controller::Neighbours;

        pub fn start(scope: &Scope, cache: &Arc<Cache>, client: &Client, recorder: &EventRecorder, cluster_domain: &str,
            certificates: Certificates) {
            let neighbours = Neighbours { certificates, ..Neighbours::default() };
            skiff_ingress::controller::start(scope, cache, client, recorder, cluster_domain, neighbours);
        }
    }
    pub mod node {
        pub use skiff_ingress::node::{CANNOT_LISTEN, PORT_UNAVAILABLE, UNUSABLE_PORT, cannot_listen_on};
        pub use crate::released::ingress::Setup;
    }
    pub mod process { pub use skiff_ingress::process::{KIND, main}; }
    pub mod verdict { pub use skiff_ingress::verdict::{Verdict, kinds, of_all}; }
    skiff_ingress::if_testing! {
        pub mod testing {
            pub use skiff_ingress::testing::{compare_escaped_requests, read_proxy_protocol, translate_and_route};
        }
    }
}

pub mod metrics_api {
    pub use skiff_metrics_api::{Kubelets, Metrics, start};
    pub mod history { pub use skiff_metrics_api::history::{History, Point}; }
    pub mod reading { pub use skiff_metrics_api::reading::{NodeReading, Reading, parse}; }
    pub mod usage { pub use skiff_metrics_api::usage::{Pair, PodUsage, Usage}; }
}

pub mod upgrade { pub use skiff_upgrade::{NodeUpgrader, PLAN, UpgradeCommand, start}; }
