//! The released paths of the configuration, kubectl and migrations.

pub mod cli { pub use skiff_kubectl::{LocalNode, is_kubectl_command, run_if_named}; }

pub mod config {
    pub use skiff_config::{AgentConfig, AuditConfig, AuthenticationConfig, AuthenticationReader, AuthorizationConfig,
        CONFIG_FILE, DATA_DIR, DatastoreConfig, EncryptionConfig, KUBECONFIG_FILE, NetworkConfig, NodeConfig, Reset,
        ServerConfig, Task, TokenConfig, TokenWebhookConfig, WebhookConfig, check_file, default_kubeconfig, parse};
    pub mod addresses {
        pub use skiff_config::addresses::{detect, fallback, follow, follow_with, for_cluster, remember};
    }
    pub mod certificate {
        pub use skiff_config::certificate::{CertificateCommand, ListFlags, LocalCaFlags, RotateCaFlags, RotateFlags};
    }
    pub mod check { pub use skiff_config::check::CheckFlags; }
    pub mod components {
        pub use skiff_config::components::{COMPONENTS, COREDNS, Component, Components, DASHBOARD, GATEWAY_API,
            HELM_CONTROLLER, KUBE_PROXY, LOCAL_STORAGE, LOGGING, METRICS_SERVER, RUNTIMES, SERVICELB, TRAEFIK,
            UPGRADE_CONTROLLER, names};
    }
    pub mod file { pub use skiff_config::file::{Settings, read, read_limited}; }
    pub mod flags {
        pub use skiff_config::flags::{AdminFlags, AgentFlags, Cli, ClusterFlags, Command, CommonFlags, ComponentFlags,
            CreateTokenFlags, DataDirFlag, DatastoreFlags, DeleteTokenFlags, EncryptCommand, EncryptionFlags, JoinFlags,
            KubeconfigFlags, ListenerFlags, MemberCommand, MemberFlags, NetworkingFlags, NodeFlags, PruneFlags,
            RequestFlags, RestoreFlags, RotateTokenFlags, SaveFlags, ServerFlags, SnapshotCommand, SnapshotFile,
            SnapshotKey, SnapshotKeys, SnapshotSourceFlags, TokenCommand, TokensFlags, UiFlags, WaitFlags};
    }
    pub mod help { pub use skiff_config::help::{Shell, commands}; }
    pub mod host {
        pub use skiff_config::host::{HostCommand, Locations, PROCESS_LOCK, TargetFlags, belongs_to_k3s, flag_value};
    }
    pub mod images { pub use skiff_config::images::{ClusterImages, ImageFlags}; }
    pub mod local { pub use skiff_config::local::{Installation, listed_kubeconfigs}; }
    pub mod merge { pub use skiff_config::merge::{Merged, boolean, find_flag, merge}; }
    pub mod migrate { pub use skiff_config::migrate::{MigrateFlags, SourceFlags}; }
    pub mod node_name { pub use skiff_config::node_name::{remember_for_agent, remember_for_server}; }
    pub mod offline { pub use skiff_config::offline::{Offline, OfflineFlags}; }
    pub mod ranges { pub use skiff_config::ranges::{conflict, fit_new_cluster, refuse_to_join}; }
    pub mod restored { pub use skiff_config::restored::{path, read, settings_of, write}; }
    pub mod site { pub use skiff_config::site::{ServerSettings, SiteFlags, Step}; }
    pub mod snapshots {
        pub use skiff_config::snapshots::{BackupFlags, Cron, S3Flags, SnapshotDirFlag, backup, ledger};
    }
    pub mod status { pub use skiff_config::status::{Output, StatusFlags, VersionFlags}; }
    pub mod user { pub use skiff_config::user::{Defaults, is_privileged}; }
    pub mod values {
        pub use skiff_config::values::{BootstrapGroup, BootstrapToken, DnsName, DurationValue, EtcdPrefix, EtcdUrl,
            FileMode, GroupId, NodeLabel, NodeTaint, PortRange, RuntimeHandler, RuntimeSource, SecretText, ServerUrl,
            Ttl};
    }
    pub mod volume {
        pub use skiff_config::volume::{ApiFlags, BackupFlags, BackupsFlags, DestinationFlags, ForgetFlags, ListFlags,
            MoveFlags, Named, ResticEnvFlags, RestoreFlags, VolumeCommand, WaitFlag, YesFlag};
    }
}

pub mod migrate {
    pub use skiff_migrate::{Distribution, ENCRYPTION_CONFIG, Findings, MigrateError, Objects, Plan, REGISTRIES,
        key_prefix};
    pub mod database { pub use skiff_migrate::database::{Contents, DatabaseError, is_in_use, read}; }
    pub mod devices { pub use skiff_migrate::devices::mark_resources; }
    pub mod images { pub use skiff_migrate::images::{Archive, Content, Image, find}; }
    pub mod runtime { pub use skiff_migrate::runtime::adopt; }
    pub mod settings { pub use skiff_migrate::settings::{Flags, of_k0s, of_k3s, of_k3s_node, of_kubeadm}; }
    pub mod source { pub use skiff_migrate::source::{Source, read_yaml}; }
    pub mod storage { pub use skiff_migrate::storage::relocate; }
    pub mod unsupported { pub use skiff_migrate::unsupported::{NodeSupport, find, images}; }
}
