//! The released paths of the kubelet, the network and the tunnel.

pub mod kubelet {
    pub use crate::base::locks;
    pub use crate::object::codec::yaml::located;
    pub use crate::released::kubelet::start;
    pub use skiff_kubelet::{Config, start as start_with_gateway};
    pub mod cgroups {
        pub mod amounts {
            pub use skiff_kubelet::cgroups::amounts::{CgroupFeatures, LimitPolicy, PERIOD_US, ResourceConfig,
                cpu_shares, of_container, of_pod, of_sandbox};
            pub use skiff_pod::totals::{SHARES_MIN, millis, whole};
        }
        pub mod driver { pub use skiff_runtime::cgroup_driver::{CgroupDriver, SYSTEM_BUS, delegated, has_systemd}; }
        pub mod guardian { pub use skiff_kubelet::cgroups::guardian::{PROGRAM, main}; }
        pub mod hierarchy { pub use skiff_kubelet::cgroups::hierarchy::{Hierarchy, cpu_weight}; }
        pub mod huge_pages { pub use skiff_pod::huge_pages::{HugePages, kernel_size, page_size}; }
        pub mod qos { pub use skiff_pod::qos::QosClass; }
        pub mod totals {
            pub use skiff_pod::totals::{PodLimits, SHARES_MIN, amount, container_requests, limits, memory_limit, millis,
                parse, reported, requests, to_list, whole};
        }
        pub mod tree { pub use skiff_kubelet::cgroups::tree::{CgroupError, Cgroups}; }
    }
    pub mod config {
        pub use skiff_cri::paths::{DEFAULT_DATA_DIR, Paths};
        pub use skiff_kubelet::config::{Config, ServingTls, Taint};
        pub use skiff_runtime::images::context::ImageSources;
    }
    pub mod containerd {
        pub use skiff_cri::client::dial;
        pub use skiff_cri::paths::find_program;
        pub use skiff_runtime::containerd::{Config, Options, StartError, can_lower_oom_score, has_capability, pid,
            supervise};
        pub mod cni_cache { pub use skiff_runtime::containerd::cni_cache::{DIR, Results, remove_damaged}; }
        pub mod config { pub use skiff_runtime::containerd::config::{Machine, SNAPSHOTTERS, quoted, render}; }
        pub mod default_runtime { pub use skiff_runtime::containerd::default_runtime::{DefaultRuntime, Obstacle}; }
        pub mod events { pub use skiff_runtime::containerd::events::{RuntimeEvent, subscribe}; }
        pub mod image {
            pub use skiff_runtime::containerd::image::{CONFIG_TYPE, LAYER_TYPE, MANIFEST_TYPE, PAUSE_IMAGE, import};
        }
        pub mod oci {
            pub use skiff_runtime::containerd::oci::{DOCUMENT_BYTES_MAX, Descriptor, ImageConfig, Manifest, Platform,
                RootFs};
        }
        pub mod pause { pub use skiff_runtime::containerd::pause::{Arch, elf}; }
        pub mod runtimes {
            pub use skiff_runtime::containerd::runtimes::{CRUN, MissingRuntime, RUNC, RUNTIMES, Runtime, installed,
                require};
        }
        pub mod selinux { pub use skiff_runtime::containerd::selinux::{CONFINES_CONTAINERD, problem}; }
        pub mod shim {
            pub use skiff_runtime::containerd::shim::{InvalidShim, MissingShim, PROGRAM, ShimChoice, own_shim,
                shim_of_node};
        }
        pub mod store {
            pub use skiff_cri::NAMESPACE;
            pub use skiff_runtime::containerd::store::{Chunks, ImageError, Store, parse};
        }
        pub mod unpack { pub use skiff_runtime::containerd::unpack::sync_layers; }
        pub mod view { pub use skiff_runtime::containerd::view::{ViewError, release, show, snapshotter}; }
    }
    pub mod context { pub use skiff_kubelet::context::{Context, ContextRef}; }
    pub mod cri { pub use skiff_cri::client::{Cri, CriError, CriResult, dial}; }
    pub mod csi {
        pub use crate::kubelet::volumes::csi::{allocatable, node_info, proto, publish};
        pub use skiff_kubelet::csi::register;
        pub use skiff_volumes::csi::{CsiError, Driver, Drivers, Registered, TIMEOUT, add};
    }
    pub mod defaults { pub use skiff_runtime::defaults::Defaults; }
    pub mod devices {
        pub use skiff_kubelet::devices::{ANNOTATION, Device, Inventory, Resource, Resources, Source, advertise, health,
            is_device, is_outdated, start};
        pub mod access { pub use skiff_kubelet::devices::access::Grant; }
        pub mod assign { pub use skiff_kubelet::devices::assign::{DeviceError, REASON, ensure}; }
        pub mod cpus { pub use skiff_kubelet::devices::cpus::{CpuList, Cpus, RESOURCE, Reservation, pins, run}; }
        pub mod host {
            pub use skiff_kubelet::devices::host::{DeviceNode, HostDevice, Identity, PREFIX, identities, refresh, run};
        }
        pub mod plugins {
            pub use skiff_kubelet::devices::plugins::{Plugin, dir, follow, is_extended_resource, register, serve};
        }
        pub mod pod_resources { pub use skiff_kubelet::devices::pod_resources::serve; }
        pub mod proto {
            pub use skiff_kubelet::devices::proto::{Access, AllocatableResources, AllocateResponse, CdiDevice, Choice,
                ClaimResource, ContainerIds, ContainerResources, Device, DeviceIds, DeviceList, DeviceSpec,
                DynamicResource, Mount, NumaNode, PluginOptions, PodList, PodName, PodResources, PreferenceRequest,
                RegisterRequest, ResourceDevices, Topology};
        }
        pub mod records {
            pub use skiff_kubelet::devices::records::{ANNOTATION, Assignment, FILE, Granted, Holders, Live, read,
                write};
        }
    }
    pub mod dra {
        pub mod claims { pub use skiff_kubelet::dra::claims::{ClaimError, has_any, prepare, unprepare}; }
        pub mod drivers { pub use skiff_kubelet::dra::drivers::{DriverError, Drivers, Health, Registered, monitor}; }
        pub mod proto {
            pub use skiff_kubelet::dra::proto::{ClaimId, Device, DeviceHealth, DeviceId, HealthReport, PrepareResponse,
                Prepared, Request, UnprepareResponse, Unprepared};
        }
        pub mod records {
            pub use skiff_kubelet::dra::records::{FILE, Record, Unreadable, of_others, read, read_own, write};
        }
        pub mod slices { pub use skiff_kubelet::dra::slices::run; }
        pub mod usage {
            pub use skiff_kubelet::dra::usage::{ClaimedDevice, claim_names, health, is_claimed, of_container};
        }
    }
    pub mod embedded {
        pub use skiff_runtime::embedded::{Payload, PayloadError, PrepareError, Programs, Request, Source, UnpackError,
            Usage, carries_shim, own_payload, prepare_shim};
    }
    pub mod evict {
        pub use skiff_kubelet::evict::{measure, run};
        pub mod limits { pub use skiff_kubelet::evict::limits::{LocalUse, breach, has_any}; }
        pub mod memory {
            pub mod watchdog { pub use skiff_kubelet::evict::memory::watchdog::run_if_named; }
        }
        pub mod pressure { pub use skiff_kubelet::evict::pressure::Pressures; }
        pub mod rank {
            pub use skiff_kubelet::evict::rank::{Candidate, Storage, blame, is_critical, order};
            pub use skiff_pod::spec::CRITICAL_PRIORITY;
        }
        pub mod signals {
            pub use skiff_kubelet::evict::signals::{IMAGE_DISK, IMAGE_INODES, MEMORY, NODE_DISK, NODE_INODES, Observed,
                PIDS, Shared, Signal, Threshold, ThresholdValue, bytes};
        }
        pub mod thresholds { pub use skiff_kubelet::evict::thresholds::{Met, Policy, Reading, Tracker, is_off}; }
    }
    pub mod images {
        pub use skiff_kubelet::images::{Images, NoImage, PullRequest};
        pub mod auth {
            pub use skiff_pod::sources::PullSecret;
            pub use skiff_runtime::images::auth::{Credential, closest_first, is_for, matching, split};
        }
        pub mod collect { pub use skiff_kubelet::images::collect::{Collector, HIGH_PERCENT, Policy, run}; }
        pub mod context { pub use skiff_runtime::images::context::{Context, ImageSources}; }
        pub mod folder { pub use skiff_runtime::images::folder::{pinned, run}; }
        pub mod peers { pub use skiff_runtime::images::peers::{PATH, fetch}; }
        pub mod providers { pub use skiff_runtime::images::providers::{Cache, Provider, ProviderError}; }
        pub mod pull { pub use skiff_runtime::images::pull::pull_with; }
        pub mod records { pub use skiff_runtime::images::records::{Access, Known, PullRecords, SecretRef}; }
        pub mod reference { pub use skiff_runtime::images::reference::{DEFAULT_REGISTRY, Reference, fault}; }
    }
    pub mod logs {
        pub use skiff_cri::logs::{dir_of, open};
        pub use skiff_kubelet::logs::tail;
        pub mod files { pub use skiff_kubelet::logs::files::{HISTORY, LogFile, LogFiles, PodId, PodRecord}; }
        pub mod forward { pub use skiff_kubelet::logs::forward::{Destination, NOT_FORWARDED, run}; }
        pub mod history {
            pub use skiff_kubelet::logs::history::{Config, History, Limits, id_of, reclaim, reclaim_in, record, retire,
                run};
        }
        pub mod line { pub use skiff_cri::logs::line::{Entry, JOINED_BYTES_MAX, Stream, parse}; }
        pub mod read { pub use skiff_cri::logs::read::{Options, send}; }
        pub mod rotate { pub use skiff_kubelet::logs::rotate::{Policy, run}; }
        pub mod search { pub use skiff_kubelet::logs::search::search; }
    }
    pub mod metrics {
        pub use skiff_kubelet::metrics::{CGROUP_SECONDS, COLLECTED_IMAGES, Counted, Counts, ENSURED_IMAGES, EVICTIONS,
            FAILED_CONTAINERS, FAILED_PODS, FAILED_USER_NAMESPACES, HOOKS_WITHOUT_TLS, POD_START_SECONDS,
            POD_WORKER_SECONDS, PROBES, PROBE_TIMES, PULL_CHECKS, PULL_TIMES, RELIST_SECONDS, STARTED_CONTAINERS,
            STARTED_PODS, STARTED_USER_NAMESPACES, TERMINATED_CONTAINERS, Timed};
        pub use skiff_volumes::metrics::{STORAGE_ERRORS, STORAGE_SECONDS};
    }
    pub mod node {
        pub use skiff_kubelet::node::{NetworkFailure, Node, Obstacle, RuntimeSlot, reference};
        pub mod cloud { pub use skiff_kubelet::node::cloud::Cloud; }
        pub mod enforce { pub use skiff_kubelet::node::enforce::{allocatable, retry}; }
        pub mod facts {
            pub use skiff_base::platform::boot_id;
            pub use skiff_kubelet::node::facts::{Facts, has_apparmor, meminfo, node_info, threads};
        }
        pub mod host {
            pub use skiff_kubelet::node::host::{ALSO, CGROUPS_MISSING, CONDITION, OPEN_FILES_LIMITED, cgroup_problem,
                check, open_files_problem, report};
        }
        pub mod kernel { pub use skiff_kubelet::node::kernel::{ROOT, prepare, protection_problem}; }
        pub mod reserved { pub use skiff_kubelet::node::reserved::Reserved; }
        pub mod sizing { pub use skiff_kubelet::node::sizing::{Given, PODS_MAX, Sizing}; }
        pub mod status {
            pub use skiff_kubelet::node::status::{Parts, Pressure, Readiness, handler, labels, new_node, says_more,
                status};
        }
    }
    pub mod plugins {
        pub use skiff_cri::plugin::REGISTRY;
        pub use skiff_kubelet::plugins::{PluginInfo, RegisterError, RegistrationStatus, run};
        pub mod connection { pub use skiff_cri::plugin::{CallError, Connection, Empty, REGISTRY}; }
        pub mod layout { pub use skiff_kubelet::plugins::layout::{USUAL_ROOT, plugin_root}; }
        pub mod server { pub use skiff_kubelet::plugins::server::{SOCKET, Service, decode, serve}; }
    }
    pub mod pods {
        pub mod admit { pub use skiff_kubelet::pods::admit::{AFFINITY, Node, admit, count, has_room, requests_of}; }
        pub mod allocate { pub use skiff_kubelet::pods::allocate::{Pending, allocate, held_by_status}; }
        pub mod backoff {
            pub use skiff_base::duration::show_secs as go_duration;
            pub use skiff_kubelet::pods::backoff::{BackOff, LONGEST, Waiting};
        }
        pub mod downward { pub use skiff_pod::downward::{OnNode, default_limits, field, resource}; }
        pub mod env { pub use skiff_kubelet::pods::env::{Env, EnvError, environment, of_services}; }
        pub mod env_file { pub use skiff_kubelet::pods::env_file::{Files, read}; }
        pub mod expand { pub use skiff_kubelet::pods::expand::{Budget, TooLarge, references}; }
        pub mod hooks { pub use skiff_kubelet::pods::hooks::run; }
        pub mod kill { pub use skiff_kubelet::pods::kill::{Turn, after_failed_hook, container, pod, sandbox}; }
        pub mod make {
            pub mod container {
                pub use skiff_kubelet::pods::make::container::{Parts, config, log_link_name, log_path};
            }
            pub mod hosts { pub use skiff_kubelet::pods::make::hosts::{of_host, of_pod, read_host_file}; }
            pub mod mounts {
                pub use skiff_kubelet::pods::make::mounts::{MESSAGE_BYTES_MAX, MountError, MountInputs, devices,
                    message_path, of_container};
            }
            pub mod names {
                pub use skiff_kubelet::pods::make::names::{CONTAINER_NAME, GRACE_PERIOD, HASH, MESSAGE_PATH,
                    MESSAGE_POLICY, POD_NAME, POD_NAMESPACE, POD_UID, PORTS, PRE_STOP, RESTART_COUNT};
            }
            pub mod resolv { pub use skiff_kubelet::pods::make::resolv::{ClusterDns, dns_config, warnings}; }
            pub mod sandbox { pub use skiff_kubelet::pods::make::sandbox::{FqdnTooLong, Hostname, config}; }
            pub mod security {
                pub use skiff_kubelet::pods::make::security::{groups, groups_policy, has_no_seccomp_choice, namespaces,
                    needs_apparmor, non_root_violation, of_container, pid_target, runtime_default, selinux};
            }
        }
        pub mod manager { pub use skiff_kubelet::pods::manager::{Paused, Pods}; }
        pub mod pace { pub use skiff_kubelet::pods::pace::{MESSAGE, PROBLEM, Pace, REASON, Turn, refusal}; }
        pub mod plan {
            pub use skiff_kubelet::pods::plan::{EVICTED, Ending, Eviction, Failure, Health, KillReason, Memory,
                NO_NETWORK, Step, Steps, Waiting, cannot_resume, next_steps, spec_hash};
            pub mod restart {
                pub use skiff_kubelet::pods::plan::restart::{CONDITION, REASON, has_begun, ids, is_due, is_possible};
            }
        }
        pub mod report { pub use skiff_kubelet::pods::report::{Report, delete, is_ready}; }
        pub mod resize {
            pub use skiff_kubelet::pods::resize::{Applied, Resize, ResizeError, ResizeReport, Resizes, apply, describe,
                differs, wanted};
        }
        pub mod runtime { pub use skiff_kubelet::pods::runtime::look; }
        pub mod seen { pub use skiff_kubelet::pods::seen::{Exit, Instance, Sandbox, Seen, State, User}; }
        pub mod sources { pub use skiff_pod::sources::{Entries, PullSecret, Sources, Wanted, fetch, pull_secrets}; }
        pub mod start { pub use skiff_kubelet::pods::start::{SandboxError, container, sandbox, sandbox_config}; }
        pub mod status {
            pub use skiff_kubelet::pods::status::{BY_KUBELET, DEADLINE_MESSAGE, DEADLINE_REASON, Facts, OWNED, Phase,
                ReportedContainer, Shown, is_concluded, is_rejection, rejected, resources_to_tree, status_of};
        }
        pub mod sysctls {
            pub use skiff_object::sysctl::SAFE_SYSCTLS;
            pub use skiff_kubelet::pods::sysctls::{SysctlPattern, forbidden, is_allowed, normalize};
        }
        pub mod user_namespace { pub use skiff_kubelet::pods::user_namespace::{FILE, Mapping, UserNamespaceError}; }
        pub mod worker { pub use skiff_kubelet::pods::worker::{Handle, PodUpdate, Signals, Worker}; }
    }
    pub mod probes {
        pub use skiff_kubelet::probes::Probes;
        pub mod http { pub use skiff_kubelet::probes::http::{Answer, HttpError, PLAIN_ANSWER, Request, dial_error}; }
        pub mod run { pub use skiff_kubelet::probes::run::{Outcome, Place, http_request, probe}; }
    }
    pub mod registries {
        pub use skiff_runtime::registries::{ALIAS_DOMAIN, Registries, is_host};
        pub mod hosts {}
    }
    pub mod server {
        pub use skiff_kubelet::server::{ServeError, Server};
        pub mod route { pub use skiff_kubelet::server::route::{Place, Query, Route}; }
        pub mod sockets { pub use skiff_kubelet::server::sockets::{Listening, PATH, Wanted}; }
        pub mod websocket { pub use skiff_kubelet::server::websocket::{PROTOCOLS, TUNNEL, Wanted, translate, tunnel}; }
    }
    pub mod settings { pub use skiff_kubelet::settings::Settings; }
    pub mod shutdown {
        pub use skiff_kubelet::shutdown::Shutdown;
        pub mod init { pub use skiff_kubelet::shutdown::init::is_machine_stopping; }
        pub mod interrupted { pub use skiff_kubelet::shutdown::interrupted::{apply, record}; }
        pub mod logind { pub use skiff_kubelet::shutdown::logind::{LogindError, run}; }
        pub mod periods { pub use skiff_kubelet::shutdown::periods::{Periods, SLACK}; }
    }
    pub mod spec {
        pub use skiff_pod::spec::{CRITICAL_PRIORITY, Container, ContainerSecurity, DnsConfig, DnsOption, EmptyDir,
            EnvVar, Handler, HostAlias, KeyToPath, Lifecycle, LocalRef, Metadata, NodePod as Pod, PodSecurity, PodSpec,
            Probe, Profile, ReadinessGate, Resources, RestartPolicy, Role, SeLinuxOptions, Sysctl, Volume, VolumeMount};
        pub mod container {
            pub use skiff_pod::spec::container::{Capabilities, ClaimUse, Container, ContainerPort, ContainerSecurity,
                EnvFrom, EnvSource, EnvVar, ExecAction, ExitCodes, FieldRef, FileKeyRef, GrpcAction, Handler, HttpGet,
                HttpHeader, KeyRef, Lifecycle, OptionalRef, Probe, ResizePolicy, ResourceFieldRef, Resources,
                RestartRule, Sleep, TcpSocket, VolumeDevice, VolumeMount, names, port_number};
        }
        pub mod volume {
            pub use skiff_pod::spec::volume::{ClaimSource, ConfigMapSource, CsiSource, DownwardFile, DownwardSource,
                EmptyDir, HostPath, ImageSource, IscsiSource, KeyToPath, NfsSource, Projected, ProjectedRef, Projection,
                SecretRef, SecretSource, TokenProjection, TrustBundle, Volume};
        }
    }
    pub mod static_pods {
        pub use skiff_kubelet::static_pods::{Manifest, run};
        pub mod mirror { pub use skiff_kubelet::static_pods::mirror::{is_mirror, of, run}; }
    }
    pub mod usage {
        pub use crate::kubelet::volumes::disk;
        pub use skiff_kubelet::usage::{Used, of_containers};
        pub mod detail { pub use skiff_kubelet::usage::detail::{Detail, read}; }
        pub mod group { pub use skiff_kubelet::usage::group::{GroupUse, read}; }
        pub mod network { pub use skiff_kubelet::usage::network::{Interface, of_node, of_pod}; }
        pub mod rates { pub use skiff_kubelet::usage::rates::{CpuRates, NODE}; }
        pub mod stats { pub use skiff_kubelet::usage::stats::{PodStats, StatsSnapshot, take}; }
    }
    pub mod volumes {
        pub use skiff_kubelet::volumes::{tear_down, unmount};
        pub use skiff_volumes::{Mounted, MountedVolume, SetUpError, VolumeError, blocking, fs_group, release, remove,
            set_up, unpin_devices, used};
        pub mod atomic { pub use skiff_volumes::atomic::{File, write}; }
        pub mod backup {
            pub use skiff_volumes::backup::{Abilities, Extent, Omissions, Room, Source, Survey};
            pub use crate::released::draft::{Draft, Staging};
        }
        pub mod claims { pub use skiff_volumes::claims::{claim_name, find}; }
        pub mod context { pub use skiff_volumes::context::Context; }
        pub mod copies { pub use skiff_volumes::copies::{Copies, Progress}; }
        pub mod csi {
            pub use skiff_volumes::csi::{CsiError, Driver, Drivers, Registered, TIMEOUT, add};
            pub mod allocatable { pub use skiff_volumes::csi::allocatable::{is_exceeded, monitor}; }
            pub mod node_info { pub use skiff_volumes::csi::node_info::{PublishError, run}; }
            pub mod proto {
                pub use skiff_volumes::csi::proto::{AccessMode, Capabilities, Capability, CapacityRange, Enumerated,
                    ExpandRequest, Map, MountVolume, NodeInfo, PublishRequest, ServiceCapability, StageRequest,
                    Topology, Unit, VolumeAt, VolumeCapability, VolumeStats, VolumeUsage};
            }
            pub mod publish { pub use skiff_volumes::csi::publish::{PLUGIN, Publication, set_up, tear_down}; }
        }
        pub mod disk { pub use skiff_volumes::disk::{Disk, Size, size_of}; }
        pub mod holds { pub use skiff_volumes::holds::{Backing, Held, Hold, Progress, all, of_pod}; }
        pub mod image { pub use skiff_kubelet::volumes::image::{release, set_up}; }
        pub mod in_use { pub use skiff_volumes::in_use::{acquire, run, withdraw}; }
        pub mod metrics { pub use skiff_volumes::metrics::{ClaimUse, Mounts, STORAGE_ERRORS, STORAGE_SECONDS}; }
        pub mod mirror {
            pub use skiff_volumes::mirror::{MirrorError, Mirrors, Node, inspect};
            pub mod fence { pub use skiff_volumes::mirror::fence::{GuardError, shows}; }
        }
        pub mod mounts {
            pub use skiff_volumes::mounts::{Flags, UnknownOption, bind, flags, huge_pages, is_mounted, is_read_only,
                mounted_in, remove_all, share, supports_labels, tmpfs, unmount_all, unmount_now};
        }
        pub mod old_directories {
            pub use skiff_volumes::old_directories::erase_oldest_beside;
        }
        pub mod operations { pub use skiff_volumes::operations::{lock, run}; }
        pub mod payload { pub use skiff_volumes::payload::{Inputs, PayloadError, PodSize, files}; }
        pub mod persistent {
            pub use skiff_volumes::persistent::{checked_host_path, is_only_staged, leave_directories, release_all,
                set_up, warn_of_unused_path};
        }
        pub mod provision { pub use skiff_volumes::provision::{ProvisionError, execute, list}; }
        pub mod subpath { pub use skiff_volumes::subpath::{open_file, prepare}; }
        pub mod tokens { pub use skiff_volumes::tokens::{Tokens, issue}; }
        pub mod wanted { pub use skiff_volumes::wanted::{DEVICES_DIR, Source, Wanted}; }
    }
}

pub mod network {
    pub use skiff_network::{Config, KernelNames, PodNetwork, SetUpError};
    pub mod cni {
        pub use skiff_network::cni::{PLUGIN, egress_links, ensure_bridge, run_if_named};
        pub mod config {
            pub use skiff_network::cni::config::{CNI_VERSION, Env, Failure, Network, Request, SUPPORTED_VERSIONS, added,
                conflist, gateway};
        }
        pub mod install { pub use skiff_network::cni::install::{install, installed_mtu}; }
    }
    pub mod dns {
        pub use skiff_network::dns::{LISTEN_PORT, PORT};
        pub mod config {
            pub use skiff_network::dns::config::{Block, CONFIG_MAP, Config, Forward, Log, Policy, Target, Warning,
                parse, read};
        }
        pub mod feed { pub use skiff_network::dns::feed::Setup; }
        pub mod message { pub use skiff_network::dns::message::{Question, Verdict, answers_in, outcome}; }
        pub mod resolver { pub use skiff_network::dns::resolver::{Pending, Resolution, Resolver}; }
        pub mod server { pub use skiff_network::dns::server::{KIND, main}; }
        pub mod zone { pub use skiff_network::dns::zone::{Answer, Data, Lookup, Record, Records, Zone}; }
    }
    pub mod firewall { pub use skiff_network::firewall::{Setup, suspicion}; }
    pub mod host {
        pub use skiff_network::host::{ClusterDns, HostError, keep_forwarding, set_up, set_up_without_bridge};
    }
    pub mod lb {
        pub use skiff_network::lb::{OnStop, obstacle, start};
        pub mod services { pub use skiff_network::lb::services::start; }
    }
    pub mod netlink {
        pub use skiff_network::netlink::{KnownRoute, Links, Mac, NetlinkError, OwnAddress, Route, Vxlan, in_namespace,
            with_netlink};
        pub use skiff_settings::vxlan_overhead;
        pub mod monitor { pub use skiff_network::netlink::monitor::start; }
        pub mod wireguard { pub use skiff_network::netlink::wireguard::{Device, Key, Tunnel, Wireguard}; }
    }
    pub mod nft {
        pub use skiff_network::nft::{ApplyError, Family, Rules, Table, Transaction, UNFIT_HOST_NFT, use_programs};
        pub mod expr {
            pub use skiff_network::nft::expr::{address, concat, destination, destination_port, goto, goto_verdict,
                icmpv6_type, is, is_connection, is_local, is_not, is_not_local, jump, look_up, meta, named, network,
                number, range, set, source, text};
        }
        pub mod monitor { pub use skiff_network::nft::monitor::{Changes, start}; }
        pub mod testing { pub use skiff_network::nft::testing::written; }
    }
    pub mod overlay {
        pub use skiff_settings::Backend;
        pub use skiff_network::overlay::{Api, Config, LinkNames, is_private, pod_cidrs, pod_mtu, pod_mtu_after,
            start, withdraw};
    }
    pub mod policy {
        pub use skiff_network::policy::{Config, Sources, start};
        pub mod gate { pub use crate::released::gate::{StartingPod, Waiting, start, wait}; }
        pub mod ingress { pub use skiff_network::policy::ingress::{Ingress, IngressPeer, SourceNat}; }
        pub mod model {
            pub use skiff_network::policy::model::{Allowed, Direction, IsolatedPod, Model, PeerNamespaces, PeerPods,
                Peers, Ports, Protocol, Starting, model, peer_namespaces};
        }
        pub mod ruleset { pub use skiff_network::policy::ruleset::{Ruleset, ruleset, table}; }
    }
    pub mod proxy {
        pub use skiff_network::proxy::{ApiRelay, start, start_with_relay};
        pub mod model {
            pub use skiff_network::proxy::model::{Endpoint, Endpoints, Health, HostPort, LoadBalancer, Model, Node,
                NodePortAddress, Protocol, ServicePort};
        }
        pub mod ruleset { pub use skiff_network::proxy::ruleset::{PortMap, Ruleset, ruleset, table}; }
    }
}

pub mod tunnel {
    pub use skiff_tunnel::{Agent, CONNECT, Connection, DialRequest, HAS_NODE, KUBELET, NODE_NAME, Resolve, SESSION,
        STREAM, STREAM_ERROR, STREAM_ID, ServerPool, Session, Sessions, TARGET, body_of, bytes_of, connection,
        outgoing, start_relay, writer};
    pub use crate::released::tunnel::forward;
}
