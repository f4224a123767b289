//! The released paths of the crates that all parts share.

pub mod base {
    pub use crate::network::nft;
    pub use crate::transport::{http1, listener, resolver, spdy, websocket};
    pub use skiff_base::{declare_metrics, kubernetes_minor};
    pub mod address { pub use skiff_base::address::{is_global_unicast, join_host_port}; }
    pub mod backoff { pub use skiff_base::backoff::Backoff; }
    pub mod beneath { pub use skiff_base::beneath::{Dir, Pinned, Visit, Visitor, open_file}; }
    pub mod child {
        pub use crate::base::host_files;
        pub use skiff_sandbox::{Children, Context, Desired, Endpoint, Entry, Kind, Options, Owner, Protocol,
            ResidentMemory, Service, Update, report, run};
    }
    pub mod clock { pub use skiff_base::clock::{Clock, ClockRef, ManualClock, SystemClock}; }
    pub mod duration { pub use skiff_base::duration::{ParseError, parse_nanos, parse_setting, show_nanos, show_secs}; }
    pub mod error { pub use skiff_base::error::ErrorChain; }
    pub mod escape {
        pub use skiff_base::escape::{decode, decode_query, decode_strict, encode, encode_byte, encode_header_name,
            encode_unless, escape, unescape};
    }
    pub mod expiring { pub use skiff_base::expiring::Expiring; }
    pub mod fs {
        pub use skiff_base::fs::{FileError, Space, create_marker, is_disk_full, private_dir, read_if_exists,
            remove_if_exists, restricted_dir, space, write_atomic, write_together};
    }
    pub mod gate { pub use skiff_base::gate::Gate; }
    pub mod hex { pub use skiff_base::hex::hex; }
    pub mod home { pub use skiff_base::home::directory; }
    pub mod host_files { pub use skiff_base::host_files::{Ask, HOSTS, RESOLVED_CONF, RESOLV_CONF, read, store}; }
    pub mod locks { pub use skiff_base::locks::Locks; }
    pub mod memory { pub use skiff_base::memory::available_bytes; }
    pub mod metrics {
        pub use skiff_base::metrics::{Counter, Endpoint, Family, Gauge, GaugeGuard, Histogram, Labels, Metric, SECONDS,
            Samples, Timer, encode, metrics, render, render_only};
    }
    pub mod mounts { pub use skiff_base::mounts::{Mount, Watch, containing, parse, read}; }
    pub mod platform { pub use skiff_base::platform::{arch, boot_id, name}; }
    pub mod problems { pub use skiff_base::problems::Problems; }
    pub mod process_stat { pub use skiff_base::process_stat::ProcessStat; }
    pub mod rand { pub use skiff_base::rand::{Rand, RandRef, SystemRand, name_suffix, uuid}; }
    pub mod seal { pub use skiff_base::seal::{NoSeal, Seal, SealError, SealRef, key_of, split_key}; }
    pub mod service {
        pub use skiff_base::service::{OwnedScope, Pace, Scope, wait_here};
        pub mod compute { pub use skiff_base::service::compute::{cores, poll, restore_priority, run, turns}; }
        pub mod faults { pub use skiff_base::service::faults::abort_if_requested; }
        pub mod priority { pub use skiff_base::service::priority::prefer_this_process; }
        pub mod status { pub use skiff_base::service::status::{Registration, StallDetector, check, vital_task_lost}; }
    }
    pub mod telemetry { pub use skiff_base::telemetry::{LogFormat, LogLevel, LogSettings, start}; }
    pub mod text { pub use skiff_base::text::{NotText, abbreviate, decode, decode_file, read, to_utf8}; }
    pub mod turns { pub use skiff_base::turns::{Turn, Turns}; }
    pub mod version { pub use skiff_base::version::{KUBERNETES, VERSION}; }
    pub mod watch { pub use skiff_base::watch::{WRITTEN, Watch, WatchFlags, read_text}; }
    pub mod work_queue { pub use skiff_base::work_queue::WorkQueue; }
    pub mod writers { pub use skiff_base::writers::has_writer; }
    skiff_base::if_testing! {
        pub mod test_mounts { pub use skiff_base::test_mounts::{mount, tmpfs, with_own_mounts}; }
        pub mod test_port { pub use skiff_base::test_port::reserve; }
        pub mod test_upstream { pub use skiff_base::test_upstream::path; }
    }
}

pub mod client {
    pub use skiff_client::{Backend, Cache, Change, Client, DeleteOptions, EventRecorder, EventType, Index, Indexer,
        ObjectEvent, ObjectView, ObjectWatches, Propagation, Snapshot, Subscription, WatchSelector, WatchStream,
        target};
    pub mod backend { pub use skiff_client::backend::{Backend, WatchStream}; }
    pub mod cache { pub use skiff_client::cache::{Cache, WatchSelector}; }
    pub mod devices {
        pub use skiff_client::devices::{Claim, FINALIZER, PoolId, Slice, UnusableClaim, find_device, reserve,
            taints_by_rule};
    }
    pub mod identity {
        pub use skiff_client::identity::{INCARNATIONS, Identity, Kinship, can_tell_absence, is_absent_since_restore};
    }
    pub mod mirror { pub use skiff_client::mirror::{Mirror, entry, reduced_entry}; }
    pub mod offline {
        pub use skiff_client::outage::{is_outage, log_failure};
        pub use skiff_offline::{Setup, Storage, Uplink, is_kept};
    }
    pub mod outage { pub use skiff_client::outage::{is_outage, log_failure}; }
    pub mod quarantine { pub use skiff_client::quarantine::{Running, Working, enter, guard, open, start_reporting}; }
    pub mod remote {
        pub use skiff_client::remote::{Endpoint, Login, RemoteBackend, StreamBody, Undelivered, read};
        pub mod reply { pub use skiff_client::remote::reply::{Lines, read, warning}; }
        pub mod request { pub use skiff_client::remote::request::Wire; }
    }
    pub mod snapshot { pub use skiff_client::snapshot::{Snapshot, Stale, State}; }
    pub mod volumes {
        pub use skiff_client::volumes::{BIND_COMPLETED, BOUND_BY_CONTROLLER, Claim, PROVISIONED_BY, SELECTED_NODE,
            Volume};
        pub mod attachment { pub use skiff_client::volumes::attachment::AttachableId; }
        pub mod backups {
            pub use skiff_volume_api::backups::{BACKUP_STATE, BackupPhase, BackupSpec, BackupState, BackupStatus,
                Consistency, FAILOVER, FREEZE_TIMEOUT, GROUP, HELD, InvalidRepositoryId, MoveSpec, Parts, Progress,
                RETENTION, RelocationPhase, RelocationStatus, RepositoryId, RestoreSpec, SCHEDULE, VOLUME_BACKUP,
                VOLUME_MOVE, VOLUME_RESTORE, VolumeBackup, VolumeMove, VolumeRestore};
        }
        pub mod jobs {
            pub use skiff_volume_api::jobs::{Access, BackupJob, BackupResult, JobRequest, JobState, Limits, PATH,
                REPOSITORIES_PATH, RestoreJob, TICKET_HEADER};
        }
        pub mod local {
            pub use skiff_client::volumes::local::{BASE_END, LISTED_MAX, LIST_PATH, PROVISIONER, SNAPSHOT_CLASS,
                SNAPSHOT_CONTENT, SnapshotHandle, Source, SourceError, VOLUME_SNAPSHOT, bound_content, content_name,
                is_provisioned, named_node, path_of, volume_of};
        }
        pub mod matching {
            pub use skiff_client::volumes::matching::{AccessModes, Mismatch, free_volume, has_candidate, is_in_zone,
                is_reachable, mismatch, needs_no_provisioning, open_claims, reserved_volume};
        }
        pub mod mirror {
            pub use skiff_volume_api::mirror::{Action, BODY_BYTES_MAX, Batch, DirectoryState, Draft, Fence,
                INSPECTED_MAX, INSPECT_PATH, Inspect, OUT_OF_STEP, OldDirectory, PATH, Pass, Position, REFUSED,
                Replacement, Request, UNKNOWN_ACTION, VERIFYING, decode, encode};
        }
        pub mod relocation {
            pub use skiff_volume_api::relocation::{Backup, EXPIRING, KEPT, Place, RECORDS, Record, Stage,
                expiring_directories, kept_directories, records};
        }
    }
}

pub mod object {
    pub use skiff_object::{Answer, Body, Call, Encoding, Event, FieldError, FieldErrors, GroupResource, Gvk,
        IntOrString, Key, Kind, List, Meta, Options, OwnerReference, PatchKind, Quantity, Quoted, Reason, Reply,
        Revision, Status, StringMap, Target, Timestamp, Tree, TreePath, User, Verb, tree_literal};
    pub use skiff_object::object::{Object, ObjectRef, View};
    pub mod backup_hooks { pub use skiff_object::backup_hooks::{Hook, UNTRUSTED, is_hook_key}; }
    pub mod call {
        pub use skiff_object::call::{Answer, Body, Call, Encoding, Event, List, Options, PatchKind, Reply, Target, User,
            Verb};
    }
    pub mod cel {
        pub use skiff_object::cel::{Authorizer, Budget, Decl, Env, Key, LazyVariables, OVER_BUDGET, OVER_LIMIT, Program,
            Question, Scope, Type, Value, unescape};
    }
    pub mod codec {
        pub use skiff_object::codec::{Encoded, encode};
        pub mod json { pub use skiff_object::codec::json::{Encoded, encode, indent, to_json, write_string}; }
        pub mod protobuf { pub use skiff_object::codec::protobuf::{Envelope, MAGIC, Writer, encode, watch_event}; }
        pub mod reader { pub use skiff_object::codec::reader::{DEPTH_MAX, Parsed, Reader, Start, SyntaxError}; }
        pub mod yaml {
            pub use skiff_object::codec::yaml::{documents, documents_with_strings, repeated_keys, to_json, to_yaml};
            pub mod located { pub use skiff_object::codec::yaml::located::{Entry, Node, Problem, Value}; }
        }
    }
    pub mod cron { pub use skiff_object::cron::Schedule; }
    pub mod diff { pub use skiff_object::diff::unified; }
    pub mod failure { pub use skiff_object::failure::Failure; }
    pub mod field { pub use skiff_object::field::{ErrorType, FieldError, FieldErrors, path_key}; }
    pub mod go_time { pub use skiff_object::go_time::error_message; }
    pub mod gvk { pub use skiff_object::gvk::{Gvk, advice_for_unknown, internal_package, join_api_version}; }
    pub mod intstr { pub use skiff_object::intstr::IntOrString; }
    pub mod jsonpath {
        pub use skiff_object::jsonpath::{Error, Path, Template, first};
        pub mod syntax {
            pub use skiff_object::jsonpath::syntax::{NESTING_MAX, compare, find_outside, find_where, unquote};
        }
    }
    pub mod key { pub use skiff_object::key::{GroupResource, Key, Revision}; }
    pub mod kind {
        pub use skiff_object::kind::{API_SERVICE, BUILT_IN, CERTIFICATE_SIGNING_REQUEST, CLUSTER_ROLE,
            CLUSTER_ROLE_BINDING, CLUSTER_TRUST_BUNDLE, CONFIG_MAP, CONTROLLER_REVISION, CRON_JOB, CSI_DRIVER, CSI_NODE,
            CSI_STORAGE_CAPACITY, CUSTOM_RESOURCE_DEFINITION, DAEMON_SET, DEPLOYMENT, DEVICE_CLASS, DEVICE_TAINT_RULE,
            ENDPOINTS, ENDPOINT_SLICE, EVENT, FLOW_SCHEMA, HORIZONTAL_POD_AUTOSCALER, INGRESS, INGRESS_CLASS,
            IP_ADDRESS, JOB, Kind, LEASE, LEASE_CANDIDATE, LIMIT_RANGE, MUTATING_ADMISSION_POLICY,
            MUTATING_ADMISSION_POLICY_BINDING, MUTATING_WEBHOOK_CONFIGURATION, NAMESPACE, NETWORK_POLICY, NODE,
            NODE_LEASE_NAMESPACE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD, POD_CERTIFICATE_REQUEST,
            POD_DISRUPTION_BUDGET, POD_GROUP, POD_TEMPLATE, PRIORITY_CLASS, PRIORITY_LEVEL_CONFIGURATION,
            REPLICATION_CONTROLLER, REPLICA_SET, RESOURCE_CLAIM, RESOURCE_CLAIM_TEMPLATE, RESOURCE_POOL_STATUS_REQUEST,
            RESOURCE_QUOTA, RESOURCE_SLICE, ROLE, ROLE_BINDING, RUNTIME_CLASS, SECRET, SERVICE, SERVICE_ACCOUNT,
            SERVICE_CIDR, STATEFUL_SET, STORAGE_CLASS, STORAGE_VERSION, STORAGE_VERSION_MIGRATION,
            VALIDATING_ADMISSION_POLICY, VALIDATING_ADMISSION_POLICY_BINDING, VALIDATING_WEBHOOK_CONFIGURATION,
            VOLUME_ATTACHMENT, VOLUME_ATTRIBUTES_CLASS, WORKLOAD};
    }
    pub mod local_volume { pub use skiff_object::local_volume::{Action, Done, LocalVolume, PATH}; }
    pub mod log_search {
        pub use skiff_object::log_search::{ALL_PODS, KUBELET_PATH, Line, Page, PageBuilder, Position, Query, nanos};
    }
    pub mod meta { pub use skiff_object::meta::{Meta, OwnerReference}; }
    pub mod names {
        pub use skiff_object::names::{dns1035_label, dns1123_label, dns1123_subdomain, in_range, is_c_identifier,
            is_condition_reason, is_config_map_key, is_dns1035_label, is_dns1123_label, is_dns1123_subdomain,
            is_dns1123_subdomain_with_underscore, is_http_header_name, is_id, is_image_name, is_label_value, is_percent,
            is_port_name, is_port_number, is_qualified_name, is_relaxed_env_var_name, is_wildcard_dns1123_subdomain,
            path_segment, regex, too_long};
    }
    pub mod node_sync {
        pub use skiff_object::node_sync::{Block, CURRENT, DIGEST, Delta, QUIET, SINCE, SYNC, Synced, Unchanged,
            differs_for_others, digest, fingerprint};
    }
    #[expect(clippy::module_inception, reason = "a released path")]
    pub mod object { pub use skiff_object::object::{Object, ObjectRef, View}; }
    pub mod patch {
        pub use skiff_object::patch::{Applied, FieldManager, Patched, Versions, keep_times, show_patched};
        pub mod apply {
            pub use skiff_object::patch::apply::{Applied, FieldManager, Set, Versions, atomics, keep_times, overlaid};
        }
        pub mod json { pub use skiff_object::patch::json::{apply, reached}; }
        pub mod merge { pub use skiff_object::patch::merge::{apply, difference}; }
        pub mod strategic { pub use skiff_object::patch::strategic::{apply, show_patch}; }
    }
    pub mod pick { pub use skiff_object::pick::{locate_text, pick, without}; }
    pub mod pod_references {
        pub use skiff_object::pod_references::{CONFIG_MAPS, ReferencePaths, SECRETS, claims, is_mirror, resource_claims,
            volume_needs_secret};
    }
    pub mod policy_rule { pub use skiff_object::policy_rule::{Rule, or_null, quoted}; }
    pub mod quantity { pub use skiff_object::quantity::{Format, Quantity, QuantityError}; }
    pub mod quota {
        pub use skiff_object::quota::{Lookup, attributes_classes, covers, is_counted, missing_in_pod, resources_of,
            speaks_of, use_of};
    }
    pub mod quote { pub use skiff_object::quote::Quoted; }
    pub mod regexp { pub use skiff_object::regexp::{Regexp, SyntaxError, check}; }
    pub mod schema {
        pub use skiff_object::schema::{AnyKind, DecodeError, Decoded, Empty, Field, Limits, ListKind, Name, Node,
            NodeId, PatchStrategy, Schema, SchemaOr, Shape, Types, Unknown, builtin, decode, decode_untyped, fill,
            fill_zeroes, go_type, is_empty, respell_quantities, zero, zeroes};
        pub mod custom {
            pub use skiff_object::schema::custom::{Additional, CompiledRule, OldItems, Props, Rule, Settled,
                check_lists, fits_format, go_number, is_supported_format, is_unchanged, prune, settle, types_of,
                validate};
        }
        pub mod table { pub use skiff_object::schema::table::{TABLE, builtin, parse}; }
        pub mod types {
            pub use skiff_object::schema::types::{AnyKind, Empty, Field, Limits, ListKind, Name, Node, NodeId,
                PatchStrategy, Schema, SchemaOr, Shape, Types, UPSTREAM_PREFIX, Unknown};
        }
    }
    pub mod selector { pub use skiff_object::selector::{FieldTerm, LabelQuery, REQUIREMENTS_MAX, field_terms}; }
    pub mod status { pub use skiff_object::status::{Cause, Details, Reason, Status}; }
    pub mod string_map { pub use skiff_object::string_map::{Iter, StringMap}; }
    pub mod sums {
        pub use skiff_object::sums::{Sum, add, amounts, container_limits, container_requests, container_sum, qos_class,
            raise};
    }
    pub mod time {
        pub use skiff_base::duration::show_nanos as show_go_duration;
        pub use skiff_object::time::{Timestamp, go_duration, human_duration};
    }
    pub mod tree {
        pub use skiff_object::tree::{Extent, Map, Mismatch, Name, Number, Step, ToTree, Tree, TreePath, from_tree, json,
            to_tree};
    }
    pub mod view {
        pub use skiff_object::view::{AUTONOMOUS_LABEL, Affinity, AggregationRule, AllocatedDevice,
            AllocatedDeviceStatus, AllocatedDevices, AllocationResult, Amounts, ApiService, ApiServiceSpec,
            ApiServiceStatus, AttachedVolume, CLAIM_DEVICES_MAX, CapacityPolicy, CapacityRange, CapacityRequirements,
            CelSelector, CertificateRequestSpec, CertificateRequestStatus, CertificateSigningRequest, ClaimConsumer,
            ClaimName, ClaimRetention, ClaimVolume, ClientIpConfig, ClusterRole, Condition, ConfigMap, Container,
            ContainerPort, ContainerState, ContainerStatus, ControllerRevision, Counter, CounterConsumption, CounterSet,
            CronJob, CronJobSpec, CronJobStatus, CsiDriver, CsiDriverSpec, CsiNode, CsiNodeDriver, CsiNodeSpec,
            CsiStorageCapacity, CsiTokenRequest, CsiVolumeId, CustomResourceDefinition, CustomResourceDefinitionSpec,
            CustomResourceDefinitionStatus, CustomResourceNames, CustomResourceVersion, DEVICE_CLASS_PREFIX,
            DaemonEndpoints, DaemonSet, DaemonSetSpec, DaemonSetStatus, DataSource, Deployment, DeploymentSpec,
            DeploymentStatus, Device, DeviceAttribute, DeviceCapacity, DeviceClaim, DeviceClass, DeviceClassSpec,
            DeviceConfig, DeviceConstraint, DeviceRequest, DeviceSelector, DeviceTaintRule, DeviceTaintRuleSpec,
            DeviceTaintSelector, Endpoint, EndpointAddress, EndpointConditions, EndpointHints, EndpointPort,
            EndpointSlice, EndpointSubset, Endpoints, ExactDeviceRequest, ExtendedResourceClaim, FailurePolicy,
            FailureRule, HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec, HorizontalPodAutoscalerStatus, Ingress,
            IngressBackend, IngressClass, IngressClassSpec, IngressPath, IngressPaths, IngressPort, IngressRule,
            IngressService, IngressSpec, IngressTls, IntOrPercent, IpBlock, IscsiLun, Job, JobSpec, JobStatus,
            LabelSelector, Lease, LeaseSpec, LoadBalancerIngress, LoadBalancerStatus, ModifyVolumeStatus, Named,
            Namespace, NamespaceSpec, NamespaceStatus, NetworkPolicy, NetworkPolicySpec, Node, NodeAddress,
            NodeAffinity, NodeImage, NodeSelector, NodeSpec, NodeStatus, NodeSystemInfo, NodeTerm, OnExitCodes,
            OnPodCondition, Ordinals, PREVIOUS_IPS_ANNOTATION, PersistentVolume, PersistentVolumeClaim,
            PersistentVolumeClaimSpec, PersistentVolumeClaimStatus, PersistentVolumeSpec, PersistentVolumeStatus, Pod,
            PodAffinity, PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus, PodIp,
            PodResourceClaim, PodSpec, PodStatus, PodTerm, PodVolume, PolicyPeer, PolicyPort, PolicyRule, Port,
            PreferredNodes, PreferredPods, PriorityClass, Raw, ReadinessGate, Reference, ReplicaSet, ReplicaSetSpec,
            ReplicaSetStatus, ReplicationController, ReplicationControllerSpec, RequestMapping, Requirement,
            ResourceClaim, ResourceClaimSpec, ResourceClaimStatus, ResourceClaimTemplate, ResourcePool, ResourceQuota,
            ResourceQuotaSpec, ResourceQuotaStatus, ResourceSlice, ResourceSliceSpec, Resources, RollingUpdate, Running,
            Secret, Service, ServiceAccount, ServiceCidr, ServiceCidrSpec, ServicePort, ServiceSpec, ServiceStatus,
            SessionAffinityConfig, SpreadConstraint, StatefulSet, StatefulSetSpec, StatefulSetStatus, StorageClass,
            SuccessPolicy, SuccessRule, Taint, Terminated, Toleration, TopologyRequirement, TopologyTerm, Uncounted,
            UpdateStrategy, VolumeAttachment, VolumeAttachmentError, VolumeAttachmentSource, VolumeAttachmentSpec,
            VolumeAttachmentStatus, VolumeAttributesClass, VolumeCount, VolumeNodeAffinity, Waiting, condition,
            extended_claim_name, node_matches, storage_bytes, untolerated};
        pub mod gateway {
            pub use skiff_object::view::gateway::{AllowedRoutes, BACKEND_TLS_POLICY, BackendTlsPolicy,
                BackendTlsPolicySpec, CorsFilter, Fraction, FrontendTls, GATEWAY, GATEWAY_CLASS, GROUP, GRPC_ROUTE,
                Gateway, GatewayBackendTls, GatewayClass, GatewayClassSpec, GatewaySpec, GatewayTls, GrpcMethod,
                GrpcRoute, HTTP_ROUTE, HeaderModifier, HttpRoute, Infrastructure, KINDS, LISTENER_SET, Listener,
                ListenerSet, ListenerSetSpec, ListenerTls, MethodMatch, ObjectReference, ParentStatus, PathModifier,
                PortTls, REFERENCE_GRANT, ReferenceGrant, ReferenceGrantSpec, RequestMirror, Route, RouteFilter,
                RouteMatch, RouteNamespaces, RouteRule, RouteSpec, RouteStatus, SubjectAltName, TCP_ROUTE, TLS_ROUTE,
                TcpRoute, Timeouts, TlsConfig, TlsRoute, TlsValidation, TypedValue, UrlModifier};
        }
        pub mod servicelb {
            pub use skiff_object::view::servicelb::{ADDRESS_POOL, CLASS, CONDITION, DEFAULT_POOL, EXCLUDE_LABEL,
                IPS_ANNOTATION, NODES_POOL, NODE_ADDRESSES, OTHER_CONTROLLER, POOL_ANNOTATION, SERVICE_LABEL, addresses,
                message, ready_nodes, state};
        }
    }
    pub mod zone { pub use skiff_object::zone::Zone; }
}

pub mod security {
    pub use skiff_base::hex::hex;
    pub use skiff_security::{Identity, SecurityError, random_bytes, read_pem, same_secret, verify_handshake_signatures};
    pub mod ca {
        pub use skiff_security::ca::{Authority, AuthorityError, LEAF_LIFETIME, RENEW_BEFORE, Subject, is_due, new_key,
            request};
    }
    pub mod csr { pub use skiff_security::csr::{SigningRequest, node_of, sign}; }
    pub mod dynamic_certificate { pub use skiff_security::dynamic_certificate::DynamicCertificate; }
    pub mod encryption {
        pub use skiff_security::encryption::{EncryptionError, KeyFile, Keyring, KmsError, Resources, View};
        pub mod config {
            pub use skiff_security::encryption::config::{Config, ConfigError, Entry, KmsPlugin, Provider, matches};
        }
    }
    pub mod join { pub use skiff_security::join::{AGENT, JoinToken, SERVER, hash, with_former}; }
    pub mod keys { pub use skiff_security::keys::{KeyError, private_key, public_keys, unwrapped}; }
    pub mod kubeconfig {
        pub use skiff_security::kubeconfig::{Kubeconfig, KubeconfigError, Stdin, render};
        pub mod files { pub use skiff_security::kubeconfig::files::{FILE_FIELDS, File, SECTIONS, merge}; }
    }
    pub mod managed_certificate { pub use skiff_security::managed_certificate::ManagedCertificate; }
    pub mod node_password {
        pub use skiff_security::node_password::{NAMESPACE, hash, matches_k3s, secret_name, secret_names};
    }
    pub mod pki {
        pub use skiff_security::pki::{AUTHORITIES, FORMER_HASHES, Pki, SERVER_USER, SharedFiles, check_separate,
            lineage, lineage_of, node_client, node_server};
    }
    pub mod rotation {
        pub use skiff_security::rotation::{RotationError, begin, check, finish, stage, stage_in, staged, unstage};
    }
    pub mod sealed { pub use skiff_security::sealed::{open, seal}; }
    pub mod tls {
        pub use skiff_security::tls::{ALGORITHMS, ChainVerifier, Roots, certificates, client_config, client_config_as,
            client_provider, is_es512_signature, provider, server_config, system_roots, unverified_client_config,
            verify_name, verify_tls12_signature, verify_tls13_signature};
    }
    pub mod tokens { pub use skiff_security::tokens::{Bound, Claims, Ref, TokenError, TokenKey, issuer}; }
    pub mod x509 {
        pub use skiff_security::x509::{CertificateInfo, RequestInfo, address, certificate_info, request_info, user_uid};
    }
}

pub mod transport {
    pub use skiff_transport::{Connection, Connector, Proxy, ProxyError, Route, Scheme, exempt_cluster, exempt_nodes,
        secure, tcp, tls_error};
    pub mod http1 { pub use skiff_transport::http1::client; }
    pub mod listener {
        pub use skiff_transport::listener::{Backlog, Budget, Class, InFlight, Limits, Metered, PER_SOURCE_DEFAULT,
            Place, Source, WhenFull, rarely};
    }
    pub mod relay { pub use skiff_transport::relay::{Side, Sink, Writer, bytes, plain, run}; }
    pub mod resolver { pub use skiff_transport::resolver::{connect, lookup, name_servers, seed_query_ids}; }
    pub mod spdy { pub use skiff_transport::spdy::{Frame, Writer, data, read, read_raw}; }
    pub mod websocket { pub use skiff_transport::websocket::{accept, is_upgrade, offered_protocols, select_protocol}; }
}
