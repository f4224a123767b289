//! The released paths of the control plane.

pub mod api {
    pub use skiff_apiserver::{Api, Events, Settings, Setup};
    pub mod admission {
        pub use skiff_apiserver::admission::{Admission, Attributes, ClusterDns, Config, Operation};
        pub mod device_access { pub use skiff_apiserver::admission::device_access::check; }
        pub mod mutation { pub use skiff_apiserver::admission::mutation::{Reinvocation, ReinvocationContext}; }
        pub mod node_restriction {
            pub use skiff_apiserver::admission::node_restriction::{NodeRestriction, SERVER_LABEL, may_set};
        }
        pub mod policy {
            pub use skiff_apiserver::admission::policy::{NAMES, ProgramCache, RequestAuthorizer, vars};
            pub mod types { pub use skiff_apiserver::admission::policy::types::start; }
        }
        pub mod resource_quota {}
        pub mod topology_labels {
            pub use skiff_apiserver::admission::topology_labels::{COPIED, PodTopologyLabels, set_label};
        }
        pub mod webhook {
            pub use skiff_apiserver::admission::webhook::WebhookClient;
            pub mod call {
                pub use skiff_apiserver::admission::webhook::call::{CallError, WebhookClient, WebhookEndpoint};
            }
            pub mod review {
                pub use skiff_apiserver::admission::webhook::review::{AdmissionResponse, request, user, verdict};
            }
            pub mod rules {
                pub use skiff_apiserver::admission::webhook::rules::{MatchedResource, is_exempt, matching, selected,
                    selector};
            }
        }
    }
    pub mod aggregate {
        pub use skiff_apiserver::aggregate::{Aggregator, Remote, SERVICES, Table, start};
        pub mod controller { pub use skiff_apiserver::aggregate::controller::run; }
        pub mod discovery {
            pub use skiff_apiserver::aggregate::discovery::{aggregated_resources, group, with_aggregated, with_groups};
        }
        pub mod proxy { pub use skiff_apiserver::aggregate::proxy::serve; }
        pub mod remote {
            pub use skiff_apiserver::aggregate::remote::{ask, document, name, peer, pool, set_user_headers};
        }
    }
    pub mod alloc { pub use skiff_apiserver::alloc::{AllocationFault, Allocator, Reservations}; }
    pub mod answer {
        pub use skiff_apiserver::answer::{Answer, BODY_BYTES_MAX, LongRunningResponse, failure, read_body,
            read_body_up_to, text, warn, write};
    }
    pub mod audit {
        pub use skiff_apiserver::audit::{Audit, Record, acts_as, annotate, annotate_with_request, current, decided,
            finished, handed_over, patch, reply, request, sync_within, within};
        pub mod file { pub use skiff_apiserver::audit::file::{LogFile, LogRetention}; }
        pub mod options { pub use skiff_apiserver::audit::options::{Batch, Mode, Options, Rate, Truncate}; }
        pub mod policy { pub use skiff_apiserver::audit::policy::{Level, Policy, RequestAuditConfig, Stage}; }
        pub mod sink { pub use skiff_apiserver::audit::sink::{Pending, Sink, TRUNCATED, Writer}; }
        pub mod webhook { pub use skiff_apiserver::audit::webhook::Webhook; }
    }
    pub mod authn {
        pub use skiff_apiserver::authn::{ANONYMOUS, AUTHENTICATED, Authn, Objects, Refused, StaticTokens, TokenUser,
            Trust, UNAUTHENTICATED, impersonate, remove_credentials};
        pub mod legacy { pub use skiff_apiserver::authn::legacy::{INVALID_SINCE, LAST_USED, LegacyUse, start}; }
        pub mod oidc {
            pub use skiff_apiserver::authn::oidc::{Anonymous, Config, IssuerConfig, Issuers, Mapping, Source};
            pub mod config {
                pub use skiff_apiserver::authn::oidc::config::{ALGORITHMS, Algorithm, Anonymous, Config, IssuerConfig,
                    check_url};
            }
        }
        pub mod session { pub use skiff_apiserver::authn::session::{LIFETIME_SECS, chain, is_session, issue}; }
    }
    pub mod authz {
        pub use skiff_apiserver::authz::{AccessTarget, AuthorizationAttributes, AuthorizationOutcome, Authorizer,
            AuthorizerDecision, Authz, CLUSTER_ROLES, CLUSTER_ROLE_BINDINGS, Chain, Decision, MASTERS, Policies, ROLES,
            ROLE_BINDINGS, Reason, Refusal, ResolvedRules, ResourceRef, StoredPolicies, WebhookAuthorizer, check_write,
            forbidden, is_node};
        pub use skiff_object::policy_rule::Rule;
        pub mod abac { pub use skiff_apiserver::authz::abac::Abac; }
        pub mod bootstrap { pub use skiff_apiserver::authz::bootstrap::{objects, reconcile}; }
        pub mod conditions { pub use skiff_apiserver::authz::conditions::Conditions; }
        pub mod config { pub use skiff_apiserver::authz::config::{Config, Entry, FileCheck, TYPES, WebhookConfig}; }
        pub mod question {
            pub use skiff_apiserver::authz::question::{AccessReviewStatus, Version, review, verdict, whole};
        }
    }
    pub mod context { pub use skiff_apiserver::context::{Peer, RequestContext, RequestState}; }
    pub mod crd {
        pub use skiff_apiserver::crd::{CustomView, DEFINITIONS, await_served, begin_deletion, start};
        pub mod controller { pub use skiff_apiserver::crd::controller::{Definitions, GROUP, run}; }
    }
    pub mod departure { pub use skiff_apiserver::departure::resource; }
    pub mod discovery {
        pub use skiff_apiserver::discovery::{aggregated, aggregated_core, core_versions, group, groups, resources,
            storage_version_hash};
    }
    pub mod expiry { pub use skiff_apiserver::expiry::start; }
    pub mod extension {
        pub use skiff_apiserver::extension::{Extension, Reply, begin_audit, for_users, party, too_many};
    }
    pub mod flow {
        pub use skiff_apiserver::flow::{Class, Digest, Flow, LONG_RUNNING_MAX, Load, NODES_LONG_RUNNING_MAX, Refused,
            Requester, Seat, WatchGuard, Width, start};
        pub mod bootstrap { pub use skiff_apiserver::flow::bootstrap::{is_left_over, mandatory, objects, revise}; }
    }
    pub mod health { pub use skiff_apiserver::health::{Health, HealthResponse, Page, Probe}; }
    pub mod hooks {
        pub use skiff_apiserver::hooks::{Failed, Hook, Outcome, wait_for};
        pub mod access { pub use skiff_apiserver::hooks::access::AccessWebhook; }
        pub mod token { pub use skiff_apiserver::hooks::token::{TokenReviewResult, TokenWebhook, VERSIONS}; }
    }
    pub mod leader_forwarder {
        pub use skiff_apiserver::leader_forwarder::{HANDED_OVER, LEADERLESS_MAX, LeaderForwarder, NOT_LEADER, NoAnswer,
            Request, is_not_leader, reading_stale};
    }
    pub mod metrics {
        pub use skiff_apiserver::metrics::Metrics;
        pub use skiff_base::metrics::{Counter, Family, Gauge, GaugeGuard, Histogram};
    }
    pub mod negotiate {
        pub use skiff_apiserver::negotiate::{Format, Shape, accept, accept_for, accept_for_errors, body_encoding,
            content_type, is_pretty, no_such_shape, patch_kind};
    }
    pub mod openapi {
        pub use skiff_apiserver::openapi::{DescriptionCache, Descriptions, Form, hash, hash_of, index, serve};
    }
    pub mod outgoing {
        pub use skiff_apiserver::outgoing::{Outgoing, TransportError, system_roots, trusting};
        pub mod pool {
            pub use skiff_apiserver::outgoing::pool::{Dial, Peer, Pool, Tls};
            skiff_apiserver::if_testing! {
                pub mod test_webhook {
                    pub use skiff_apiserver::outgoing::pool::test_webhook::{Behavior, Webhook, create, create_twenty,
                        serve_a_group, world};
                }
            }
        }
    }
    pub mod pipeline {
        pub use skiff_apiserver::pipeline::{Api, Events, Setup};
        pub mod delete { pub use skiff_apiserver::pipeline::delete::DeleteOptions; }
        pub mod metadata {
            pub use skiff_apiserver::pipeline::metadata::{SUFFIX_LEN, copy, dedup_owners, fill_system_fields,
                generate_name, has_labels, has_labels_of_pods, keep_system_fields, match_name, match_namespace,
                parse_uint_error, parse_version, refuse_version, share_labels, wants_generated_name,
                wipe_system_fields};
        }
        pub mod parts { pub use skiff_apiserver::pipeline::parts::{Part, keep_others, reset_fields}; }
        pub mod patch {}
        pub mod resolved_request {
            pub use skiff_apiserver::pipeline::resolved_request::{ResolvedRequest, no_such_method, no_such_resource};
        }
        pub mod update { pub use skiff_apiserver::pipeline::update::CONFLICT; }
        pub mod watch { pub use skiff_apiserver::pipeline::watch::Events; }
    }
    pub mod post_start_hooks { pub use skiff_apiserver::post_start_hooks::{PostStartHooks, Step}; }
    pub mod refusals { pub use skiff_apiserver::refusals::lasting; }
    pub mod request { pub use skiff_apiserver::request::{RequestLine, read_query, truth}; }
    pub mod server { pub use skiff_apiserver::server::{App, RequestHandler, serve}; }
    pub mod settings { pub use skiff_apiserver::settings::{Limits, Settings}; }
    pub mod slis { pub use skiff_apiserver::slis::Slis; }
    pub mod subresources {
        pub use skiff_apiserver::subresources::{Connect, connect_of, run, run_unstored};
        pub mod connect {
            pub use skiff_apiserver::subresources::connect::{BoxWire, Connect, Dialer, Location, Wire, ask_kubelet,
                connect_of, serve};
        }
        pub mod log_search { pub use skiff_apiserver::subresources::log_search::{is_requested, serve}; }
        pub mod metrics { pub use skiff_apiserver::subresources::metrics::{UsageSource, history, run, serve}; }
    }
    pub mod version { pub use skiff_apiserver::version::{MAJOR, MINOR, document}; }
    skiff_apiserver::if_testing! {
        pub mod loopback { pub use skiff_apiserver::loopback::{Loopback, listen, serve}; }
        pub mod testing {
            pub use skiff_apiserver::testing::{NOW, World, world, world_admitting, world_in, world_of, world_on};
        }
    }
}

pub mod controllers {
    pub use skiff_controllers::CONTROLLERS;
    pub mod addons {
        pub use skiff_controllers::addons::{Addons, Controller, Kinds, Membership, Role};
        pub mod definitions { pub use skiff_controllers::addons::definitions::Definitions; }
        pub mod shipped { pub use skiff_controllers::addons::shipped::{Manifest, Packaged, lay_out}; }
    }
    pub mod attributes { pub use skiff_controllers::attributes::CONTROLLER; }
    pub mod autoscaler { pub use skiff_controllers::autoscaler::start; }
    pub mod bootstrap { pub use skiff_controllers::bootstrap::{CLEANER, SIGNER}; }
    pub mod certificates {
        pub use skiff_controllers::certificates::CONTROLLER;
        pub mod approve { pub use skiff_controllers::certificates::approve::CONTROLLER; }
        pub mod clean { pub use skiff_controllers::certificates::clean::CONTROLLER; }
    }
    pub mod clusterrole { pub use skiff_controllers::clusterrole::CONTROLLER; }
    pub mod cronjob { pub use skiff_controllers::cronjob::CONTROLLER; }
    pub mod daemonset { pub use skiff_controllers::daemonset::CONTROLLER; }
    pub mod deployment { pub use skiff_controllers::deployment::CONTROLLER; }
    pub mod disruption { pub use skiff_controllers::disruption::CONTROLLER; }
    pub mod endpoints {
        pub mod legacy { pub use skiff_controllers::endpoints::legacy::CONTROLLER; }
        pub mod mirror { pub use skiff_controllers::endpoints::mirror::CONTROLLER; }
        pub mod slices { pub use skiff_controllers::endpoints::slices::CONTROLLER; }
    }
    pub mod ephemeral { pub use skiff_controllers::ephemeral::CONTROLLER; }
    pub mod gc { pub use skiff_controllers::gc::CONTROLLER; }
    pub mod helm { pub use skiff_controllers::helm::{CHART, CHART_CONFIG, CONTROLLER, DEFAULT_IMAGE, JobSettings}; }
    pub mod job {
        pub use skiff_controllers::job::CONTROLLER;
        pub mod orphans { pub use skiff_controllers::job::orphans::CONTROLLER; }
    }
    pub mod legacy_tokens { pub use skiff_controllers::legacy_tokens::CONTROLLER; }
    pub mod load_balancer {
        pub use skiff_controllers::load_balancer::{CONTROLLER, Config};
        pub mod pools { pub use skiff_controllers::load_balancer::pools::{PoolRange, is_unicast}; }
    }
    pub mod local_path {
        pub use skiff_controllers::local_path::{Nodes, start};
        pub mod placement {
            pub use skiff_controllers::local_path::placement::{Placement, is_cached, is_unwanted, node_of, overlapping,
                pending_snapshot, switch};
        }
    }
    pub mod namespace { pub use skiff_controllers::namespace::CONTROLLER; }
    pub mod node {
        pub mod eviction { pub use skiff_controllers::node::eviction::CONTROLLER; }
        pub mod ipam { pub use skiff_controllers::node::ipam::{CONTROLLER, MaskSizes}; }
        pub mod lifecycle { pub use skiff_controllers::node::lifecycle::CONTROLLER; }
        pub mod podgc { pub use skiff_controllers::node::podgc::CONTROLLER; }
        pub mod terminated { pub use skiff_controllers::node::terminated::CONTROLLER; }
        pub mod zones {
            pub use skiff_controllers::node::zones::{Eviction, EvictionRates, affected_nodes, eviction, ready_nodes};
        }
    }
    pub mod quota { pub use skiff_controllers::quota::CONTROLLER; }
    pub mod replicaset { pub use skiff_controllers::replicaset::{REPLICATION_CONTROLLERS, REPLICA_SETS}; }
    pub mod resource_claims {
        pub mod eviction { pub use skiff_controllers::resource_claims::eviction::CONTROLLER; }
        pub mod generate { pub use skiff_controllers::resource_claims::generate::CONTROLLER; }
        pub mod release { pub use skiff_controllers::resource_claims::release::CONTROLLER; }
    }
    pub mod rootca { pub use skiff_controllers::rootca::CONTROLLER; }
    pub mod runtime {
        pub use skiff_controllers::runtime::{Controller, Failure, Plan, Settings, Signer, SignerRef, StepEvents, Wake,
            start};
        pub mod attempts { pub use skiff_controllers::runtime::attempts::{Attempts, MEMORY}; }
        pub mod plan {
            pub use skiff_controllers::runtime::plan::{Failure, Plan, Step, StepEvents, kind_of, reference};
        }
        pub mod purge { pub use skiff_controllers::runtime::purge::{Leftovers, Purge}; }
    }
    pub mod service_cidr { pub use skiff_controllers::service_cidr::CONTROLLER; }
    pub mod serviceaccount { pub use skiff_controllers::serviceaccount::CONTROLLER; }
    pub mod statefulset { pub use skiff_controllers::statefulset::CONTROLLER; }
    pub mod tokens { pub use skiff_controllers::tokens::CONTROLLER; }
    pub mod ttl { pub use skiff_controllers::ttl::CONTROLLER; }
    pub mod volumes {
        pub mod attach { pub use skiff_controllers::volumes::attach::CONTROLLER; }
        pub mod claims { pub use skiff_controllers::volumes::claims::CONTROLLER; }
        pub mod expand { pub use skiff_controllers::volumes::expand::CONTROLLER; }
        pub mod matcher { pub use skiff_controllers::volumes::matcher::CONTROLLER; }
        pub mod protection { pub use skiff_controllers::volumes::protection::{CLAIMS, VOLUMES, protect, unprotect}; }
        pub mod reclaim { pub use skiff_controllers::volumes::reclaim::CONTROLLER; }
    }
    skiff_controllers::if_testing! {
        pub mod testing {
            pub use skiff_controllers::testing::{NOW, ago_secs, check, check_after, check_key, created, first_plan,
                first_plan_text, outline, plan_of, printed, situation, snapshot};
        }
    }
}

pub mod resources {
    pub use crate::object::names;
    pub use skiff_resources::{Cell, Column, Columns, CustomColumn, Group, RESOURCES, Registry, Resource, ResourceDef,
        ResourceVersion, Rules, ScalePaths, SchemaRef, Scope, Served, Special, Subresource, Verbs, Version};
    pub mod admissionregistration {
        pub mod mutating_admission_policy {
            pub use skiff_resources::admissionregistration::mutating_admission_policy::{DEF, MutatingAdmissionPolicy};
        }
        pub mod mutating_admission_policy_binding {
            pub use skiff_resources::admissionregistration::mutating_admission_policy_binding::{DEF,
                MutatingAdmissionPolicyBinding};
        }
        pub mod mutating_webhook_configuration {
            pub use skiff_resources::admissionregistration::mutating_webhook_configuration::{DEF,
                MutatingWebhookConfiguration};
        }
        pub mod validating_admission_policy {
            pub use skiff_resources::admissionregistration::validating_admission_policy::{DEF,
                ValidatingAdmissionPolicy};
        }
        pub mod validating_admission_policy_binding {
            pub use skiff_resources::admissionregistration::validating_admission_policy_binding::{DEF,
                ValidatingAdmissionPolicyBinding};
        }
        pub mod validating_webhook_configuration {
            pub use skiff_resources::admissionregistration::validating_webhook_configuration::{DEF,
                ValidatingWebhookConfiguration};
        }
    }
    pub mod apiextensions {
        pub use skiff_resources::apiextensions::approval_condition;
        pub mod custom_resource_definition {
            pub use skiff_resources::apiextensions::custom_resource_definition::{CustomResourceDefinition, DEF,
                approval_condition};
        }
    }
    pub mod apiregistration {
        pub mod api_service { pub use skiff_resources::apiregistration::api_service::{ApiService, DEF}; }
    }
    pub mod apiserverinternal {
        pub mod storage_version { pub use skiff_resources::apiserverinternal::storage_version::DEF; }
    }
    pub mod apps {
        pub use skiff_resources::apps::check_replica_status;
        pub mod controller_revision { pub use skiff_resources::apps::controller_revision::{ControllerRevision, DEF}; }
        pub mod daemon_set { pub use skiff_resources::apps::daemon_set::{DEF, DaemonSet}; }
        pub mod deployment { pub use skiff_resources::apps::deployment::{DEF, Deployment}; }
        pub mod replica_set { pub use skiff_resources::apps::replica_set::{DEF, ReplicaSet}; }
        pub mod stateful_set { pub use skiff_resources::apps::stateful_set::{DEF, StatefulSet}; }
    }
    pub mod authentication {
        pub mod self_subject_review { pub use skiff_resources::authentication::self_subject_review::DEF; }
        pub mod token_review { pub use skiff_resources::authentication::token_review::DEF; }
    }
    pub mod authorization {
        pub mod local_subject_access_review {
            pub use skiff_resources::authorization::local_subject_access_review::DEF;
        }
        pub mod self_subject_access_review { pub use skiff_resources::authorization::self_subject_access_review::DEF; }
        pub mod self_subject_rules_review { pub use skiff_resources::authorization::self_subject_rules_review::DEF; }
        pub mod subject_access_review { pub use skiff_resources::authorization::subject_access_review::DEF; }
    }
    pub mod autoscaling {
        pub mod horizontal_pod_autoscaler {
            pub use skiff_resources::autoscaling::horizontal_pod_autoscaler::{DEF, HorizontalPodAutoscaler};
        }
    }
    pub mod batch {
        pub mod cron_job { pub use skiff_resources::batch::cron_job::{CronJob, DEF}; }
        pub mod job { pub use skiff_resources::batch::job::{DEF, Job}; }
        pub mod job_spec {
            pub use skiff_resources::batch::job_spec::{check, check_job, check_update, default, default_of_job,
                select_own_pods, share_labels, warnings};
        }
    }
    pub mod cells {
        pub use skiff_resources::cells::{CONTAINERS, IMAGES, SELECTOR, age, class_name, condition, container_list,
            has_condition, kind_and_name, labels, selector, selector_text, some_of, text_or};
    }
    pub mod certificates {
        pub mod certificate_signing_request {
            pub use skiff_resources::certificates::certificate_signing_request::{CertificateSigningRequest, DEF};
        }
        pub mod cluster_trust_bundle { pub use skiff_resources::certificates::cluster_trust_bundle::DEF; }
        pub mod pod_certificate_request { pub use skiff_resources::certificates::pod_certificate_request::DEF; }
    }
    pub mod check { pub use skiff_resources::check::{Field, at, check_prefixed_path, immutable}; }
    pub mod claims {
        pub use skiff_resources::claims::{ACCESS_MODES, VOLUME_MODES, check_access_modes, check_class, check_spec,
            check_template, check_template_metadata, warn_of_spec};
    }
    pub mod column { pub use skiff_resources::column::{Cell, Column, Columns, CustomColumn}; }
    pub mod coordination {
        pub mod lease { pub use skiff_resources::coordination::lease::{DEF, Lease}; }
        pub mod lease_candidate { pub use skiff_resources::coordination::lease_candidate::DEF; }
    }
    pub mod core {
        pub use skiff_resources::core::check_host_name;
        pub mod binding { pub use skiff_resources::core::binding::DEF; }
        pub mod component_status { pub use skiff_resources::core::component_status::DEF; }
        pub mod config_map {
            pub use skiff_resources::core::config_map::{ConfigMap, DATA_BYTES_MAX, DEF, check_immutable, check_key,
                decoded_len};
        }
        pub mod endpoints { pub use skiff_resources::core::endpoints::{DEF, Endpoints}; }
        pub mod event { pub use skiff_resources::core::event::{DEF, Event}; }
        pub mod event_checks { pub use skiff_resources::core::event_checks::{check, check_create, check_update}; }
        pub mod event_columns { pub use skiff_resources::core::event_columns::COLUMNS; }
        pub mod limit_range { pub use skiff_resources::core::limit_range::{DEF, LimitRange}; }
        pub mod namespace { pub use skiff_resources::core::namespace::{DEF, Namespace}; }
        pub mod node { pub use skiff_resources::core::node::{DEF, Node}; }
        pub mod node_columns { pub use skiff_resources::core::node_columns::COLUMNS; }
        pub mod persistent_volume {
            pub use skiff_resources::core::persistent_volume::{DEF, PersistentVolume, access_modes, class, phase};
        }
        pub mod persistent_volume_claim {
            pub use skiff_resources::core::persistent_volume_claim::{DEF, PersistentVolumeClaim};
        }
        pub mod pod { pub use skiff_resources::core::pod::{DEF, Pod}; }
        pub mod pod_columns { pub use skiff_resources::core::pod_columns::{COLUMNS, row_conditions}; }
        pub mod pod_template { pub use skiff_resources::core::pod_template::{DEF, PodTemplate}; }
        pub mod replication_controller {
            pub use skiff_resources::core::replication_controller::{DEF, ReplicationController};
        }
        pub mod resource_quota { pub use skiff_resources::core::resource_quota::{DEF, ResourceQuota}; }
        pub mod secret { pub use skiff_resources::core::secret::{DEF, Secret}; }
        pub mod service { pub use skiff_resources::core::service::{DEF, Service}; }
        pub mod service_account { pub use skiff_resources::core::service_account::DEF; }
        pub mod service_checks {
            pub use skiff_resources::core::service_checks::{check, check_addresses, check_host_name, check_update,
                drop_fields_of_old_type, is_headless, is_reachable_from_outside, needs_health_check, warnings};
        }
        pub mod service_columns { pub use skiff_resources::core::service_columns::{COLUMNS, load_balancer_addresses}; }
    }
    pub mod custom {
        pub use skiff_resources::custom::{CustomRules, CustomSchema, VersionRules, outline, resource_of};
        pub mod embedded { pub use skiff_resources::custom::embedded::{check, check_at}; }
        pub mod expressions { pub use skiff_resources::custom::expressions::{check, check_part}; }
    }
    pub mod def {
        pub use skiff_resources::def::{GET_PATCH_UPDATE, NoRules, ResourceDef, Rules, ScalePaths, Scope, Special,
            StoredAs, Subresource, Verbs, Version};
    }
    pub mod defaults { pub use skiff_resources::defaults::{each, set_if_empty}; }
    pub mod descriptions { pub use skiff_resources::descriptions::{LEN, PACKED}; }
    pub mod discovery {
        pub mod endpoint_slice { pub use skiff_resources::discovery::endpoint_slice::{DEF, EndpointSlice}; }
    }
    pub mod events {
        pub mod event { pub use skiff_resources::events::event::{DEF, Event}; }
    }
    pub mod flowcontrol {
        pub mod flow_schema { pub use skiff_resources::flowcontrol::flow_schema::{DEF, FlowSchema}; }
        pub mod priority_level_configuration {
            pub use skiff_resources::flowcontrol::priority_level_configuration::{DEF, PriorityLevelConfiguration};
        }
    }
    pub mod internal_types { pub use skiff_resources::internal_types::{compact, difference, pod_difference}; }
    pub mod ip {
        pub use skiff_resources::ip::{check_legacy, check_network_legacy, check_network_strict, check_reachable,
            check_strict, is_dual_stack, network_warnings, parse_network_sloppy, parse_sloppy, warning};
    }
    pub mod labels {
        pub use skiff_resources::labels::{ANNOTATIONS_BYTES_MAX, check_annotations, check_conditions, check_labels,
            check_selector, is_empty_selector, selects};
    }
    pub mod meta {
        pub use skiff_resources::meta::{check_create, check_field_manager, check_kube_finalizers, check_object,
            validate, validate_status};
    }
    pub mod metrics { pub use skiff_resources::metrics::{GROUP, RESOURCES}; }
    pub mod networking {
        pub mod ingress { pub use skiff_resources::networking::ingress::{DEF, Ingress}; }
        pub mod ingress_class { pub use skiff_resources::networking::ingress_class::{DEF, IngressClass}; }
        pub mod ip_address { pub use skiff_resources::networking::ip_address::{DEF, IPAddress}; }
        pub mod network_policy { pub use skiff_resources::networking::network_policy::{DEF, NetworkPolicy}; }
        pub mod service_cidr { pub use skiff_resources::networking::service_cidr::{DEF, ServiceCIDR}; }
    }
    pub mod node {
        pub mod runtime_class { pub use skiff_resources::node::runtime_class::{DEF, RuntimeClass}; }
    }
    pub mod node_labels { pub use skiff_resources::node_labels::{deprecation, warn_of_selector, warn_of_term}; }
    pub mod numbers {
        pub use skiff_resources::numbers::{amount_or_percent, check_at_most_100_percent, check_collisions, check_counts,
            check_int_or_percent, check_part};
    }
    pub mod path { pub use skiff_resources::path::{Path, collect_errors, with_lazy_paths}; }
    pub mod podspec {
        pub use skiff_resources::podspec::{check, each_container};
        pub mod affinity {
            pub use skiff_resources::podspec::affinity::{check_added_tolerations, check_affinity, check_effect,
                check_node_selector, check_spread, check_tolerations};
        }
        pub mod annotations {
            pub use skiff_resources::podspec::annotations::{MIRROR, app_armor_warnings, check, check_app_armor_fields,
                check_seccomp_fields, check_update, fill_app_armor, warn_of_profiles, warn_of_seccomp};
        }
        pub mod containers {
            pub use skiff_resources::podspec::containers::{PodContext, check_ephemeral, check_image_spaces, check_init,
                check_main, check_pull_policy};
        }
        pub mod defaults { pub use skiff_resources::podspec::defaults::{pod, pull_policy, template}; }
        pub mod disabled { pub use skiff_resources::podspec::disabled::{drop, drop_of_template}; }
        pub mod env {
            pub use skiff_resources::podspec::env::{check_env, check_env_from, check_field, check_resource_field,
                subscript};
        }
        pub mod label_keys { pub use skiff_resources::podspec::label_keys::select; }
        pub mod overlaps { pub use skiff_resources::podspec::overlaps::warn; }
        pub mod paths {
            pub use skiff_resources::podspec::paths::{check_descending, check_file, check_mode, check_no_backsteps};
        }
        pub mod probes { pub use skiff_resources::podspec::probes::{Pod, check_lifecycle, check_port, check_probes}; }
        pub mod projected { pub use skiff_resources::podspec::projected::check; }
        pub mod resize { pub use skiff_resources::podspec::resize::{check, prepare}; }
        pub mod security { pub use skiff_resources::podspec::security::{check_container, check_pod}; }
        pub mod sources {
            pub use skiff_resources::podspec::sources::{check_azure_disk, check_cinder, check_disk, check_driver_name,
                check_fc, check_flex, check_flocker, check_iscsi, check_quobyte, check_storage_os, need};
        }
        pub mod template {
            pub use skiff_resources::podspec::template::{check, check_long_running, check_metadata, check_selected,
                check_selector, default};
        }
        pub mod update { pub use skiff_resources::podspec::update::{check, put_back}; }
        pub mod volumes {
            pub use skiff_resources::podspec::volumes::{Sources, check_downward_file, check_host_path,
                check_key_to_path, check_nfs, check_volumes, named_disk};
        }
        pub mod warnings {
            pub use skiff_resources::podspec::warnings::{COMPARED_MAX, WARNINGS_MAX, fractional_bytes, of_pod,
                of_template, of_workload};
        }
        pub mod windows {
            pub use skiff_resources::podspec::windows::{check_host_process, check_linux, check_options, check_windows};
        }
    }
    pub mod policy {
        pub mod pod_disruption_budget {
            pub use skiff_resources::policy::pod_disruption_budget::{DEF, PodDisruptionBudget};
        }
    }
    pub mod quantities {
        pub use skiff_resources::quantities::{HUGE_PAGES, amount, check_amount, check_basic, check_container_name,
            check_name, check_not_negative, check_pod_name, check_positive, check_quota_name, check_requirements,
            is_extended, is_huge_page, is_native, is_whole, may_overcommit};
    }
    pub mod rbac {
        pub mod cluster_role { pub use skiff_resources::rbac::cluster_role::DEF; }
        pub mod cluster_role_binding { pub use skiff_resources::rbac::cluster_role_binding::DEF; }
        pub mod role { pub use skiff_resources::rbac::role::DEF; }
        pub mod role_binding { pub use skiff_resources::rbac::role_binding::DEF; }
    }
    pub mod registry { pub use skiff_resources::registry::{Group, Registry, Served, version_rank}; }
    pub mod resource { pub use skiff_resources::resource::{Resource, ResourceVersion, RulesRef, SchemaRef, Text}; }
    pub mod resource_k8s_io {
        pub mod device_class { pub use skiff_resources::resource_k8s_io::device_class::{DEF, DeviceClass}; }
        pub mod device_taint_rule { pub use skiff_resources::resource_k8s_io::device_taint_rule::DEF; }
        pub mod resource_claim { pub use skiff_resources::resource_k8s_io::resource_claim::{DEF, ResourceClaim}; }
        pub mod resource_claim_template {
            pub use skiff_resources::resource_k8s_io::resource_claim_template::{DEF, ResourceClaimTemplate};
        }
        pub mod resource_pool_status_request {
            pub use skiff_resources::resource_k8s_io::resource_pool_status_request::DEF;
        }
        pub mod resource_slice { pub use skiff_resources::resource_k8s_io::resource_slice::{DEF, ResourceSlice}; }
    }
    pub mod scheduling {
        pub mod pod_group { pub use skiff_resources::scheduling::pod_group::DEF; }
        pub mod priority_class { pub use skiff_resources::scheduling::priority_class::{DEF, PriorityClass}; }
        pub mod workload { pub use skiff_resources::scheduling::workload::DEF; }
    }
    pub mod signers { pub use skiff_resources::signers::{bundle_name, check_name, signer_of_bundle}; }
    pub mod storage {
        pub mod csi_driver { pub use skiff_resources::storage::csi_driver::{CSIDriver, DEF}; }
        pub mod csi_node { pub use skiff_resources::storage::csi_node::{CSINode, DEF}; }
        pub mod csi_storage_capacity {
            pub use skiff_resources::storage::csi_storage_capacity::{CSIStorageCapacity, DEF};
        }
        pub mod storage_class { pub use skiff_resources::storage::storage_class::{DEF, StorageClass}; }
        pub mod volume_attachment { pub use skiff_resources::storage::volume_attachment::{DEF, VolumeAttachment}; }
        pub mod volume_attributes_class {
            pub use skiff_resources::storage::volume_attributes_class::{DEF, VolumeAttributesClass};
        }
    }
    pub mod storagemigration {
        pub mod storage_version_migration { pub use skiff_resources::storagemigration::storage_version_migration::DEF; }
    }
    pub mod table { pub use skiff_resources::table::{about, definitions, row, scale_columns}; }
    pub mod webhooks { pub use skiff_resources::webhooks::{check_client, check_port, check_service, default_client}; }
}

pub mod scheduler {
    pub use skiff_scheduler::{Config, NAME, start};
    pub mod cluster { pub use skiff_scheduler::cluster::Cluster; }
    pub mod config { pub use skiff_scheduler::config::{Args, Config, ExtenderConfig, Problem, Profile, Strategy}; }
    pub mod cycle {
        pub use skiff_scheduler::cycle::{Decision, Diagnosis, Feasible, filter, fits, histogram, schedule, select};
    }
    pub mod devices {
        pub mod allocation { pub use skiff_scheduler::devices::allocation::{Allocation, Reservation, Source}; }
        pub mod assumed { pub use skiff_scheduler::devices::assumed::AssumedClaims; }
        pub mod extended { pub use skiff_scheduler::devices::extended::{Backed, NewClaim, claim_key, class_of}; }
        pub mod readiness { pub use skiff_scheduler::devices::readiness::of; }
        pub mod requests { pub use skiff_scheduler::devices::requests::{Alternative, ClaimRequests}; }
        pub mod search { pub use skiff_scheduler::devices::search::{AllocationError, Allocator, Pick}; }
        pub mod write { pub use skiff_scheduler::devices::write::Writer; }
    }
    pub mod framework {
        pub use skiff_scheduler::framework::{ClusterEvent, CycleState, FILTERS, Filter, FilterFailure, NODE_AFFINITY,
            Refusal, Rejection, SCORES, SCORE_MAX, Score, VOLUME_BINDING, normalize};
    }
    pub mod info { pub use skiff_scheduler::info::{HostPort, IscsiTarget, NodeId, NodeInfo, PodInfo, PodRef, Shape}; }
    pub mod prebind {
        pub use skiff_scheduler::prebind::{Assumed, AssumedVolumes, Binding, Placed, Progress, WaitingPods};
    }
    pub mod preempt { pub use skiff_scheduler::preempt::{NoPreemption, Nomination, Preemption, candidates, cheapest}; }
}

#[cfg(feature = "sim")]
pub mod sim {
    pub use skiff_sim::{Report, Run, run};
    pub mod check {
        pub use skiff_sim::check::judge;
        pub mod elections { pub use skiff_sim::check::elections::{Claim, Version, exclusive, unique}; }
        pub mod history {
            pub use skiff_sim::check::history::{Answer, Call, Change, Changes, Fault, Item, Name, ObservedEvent, Op,
                Seen, Session, Want};
        }
        pub mod linear { pub use skiff_sim::check::linear::check; }
        pub mod order { pub use skiff_sim::check::order::check; }
        pub mod replicas { pub use skiff_sim::check::replicas::{Replicas, sum}; }
        pub mod watches { pub use skiff_sim::check::watches::check; }
    }
}

pub mod store {
    pub use skiff_store::{Action, BadQuestion, Change, ChangeError, Command, CommandError, Count, Damage, DataDirError,
        Endpoint, Etcd, EtcdEntry, EtcdError, EtcdErrorKind, EtcdOptions, Event, EventKind, EventRef, Expect,
        ExponentialHistogram, Export, External, ExternalError, Health, KeyRange, LogError, LogLimits, MemberStatus,
        Members, Metrics, Network, NetworkError, NetworkRef, OpenError, Options, Outcome, Part, Payload, PeerRequest,
        PendingReset, Position, ProposeError, Remedy, Reset, ResetError, RewriteError, RingLimits, Role, SnapshotError,
        State, Status, Store, Topic, Watch, WatchEnd, WatchError, Write, import, is_election, read_snapshot,
        read_snapshot_keys, read_snapshot_members};
    pub mod command {
        pub use skiff_store::command::{Action, COMMAND_BYTES_MAX, COMMAND_WRITES_MAX, Command, CommandError, Expect,
            KEY_BYTES_MAX, OBJECT_BYTES_MAX, Outcome, Payload, Write};
    }
    pub mod files { pub use skiff_store::files::{Disk, DiskFile, DiskRef, SystemDisk}; }
    pub mod mvcc { pub use skiff_store::mvcc::{Effects, apply, raise, restore}; }
    pub mod network { pub use skiff_store::network::{BODY_BYTES_MAX, Network, NetworkError, NetworkRef, PeerRequest}; }
}
