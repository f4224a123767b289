//! Extracts the descriptions of API fields from the crate `k8s-openapi`.
//!
//! `descriptions.deflate` contains every description once, separated by NUL; then a byte 1, a line for each type (`NAME
//! NUMBER`, with the number of its description), and an indented line for each of its fields. `columns.txt` is the source
//! file of the same name, with `=TYPE FIELD` replaced by the description of the field.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::PathBuf;
use std::{env, fs, io};

use k8s_openapi::schemars::SchemaGenerator;
use k8s_openapi::serde_json::{Map, Value};

const COLUMNS: &str = "columns.txt";

k8s_openapi::k8s_if_1_36! { const MINOR: &str = "36"; }

fn main() -> io::Result<()> {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed={COLUMNS}");
    println!("cargo:rustc-env=SKIFF_DESCRIPTIONS_MINOR={MINOR}");
    let mut table = Table::default();
    for (name, schema) in schemas() {
        table.read(name.trim_start_matches("io.k8s."), &schema);
    }

    let mut packed = flate2::write::DeflateEncoder::new(Vec::new(), flate2::Compression::best());
    packed.write_all(table.text().as_bytes())?;
    let packed = packed.finish()?;
    println!("cargo:rustc-env=SKIFF_DESCRIPTIONS_LEN={}", packed.len());
    let out = env::var_os("OUT_DIR").map(PathBuf::from).unwrap_or_default();
    fs::write(out.join("descriptions.deflate"), packed)?;
    fs::write(out.join("columns.txt"), table.columns(&fs::read_to_string(COLUMNS)?)?)
}

/// The JSON schemas of all kinds and of the types in them, by name.
fn schemas() -> Map<String, Value> {
    let mut generator = SchemaGenerator::default();
    macro_rules! add {
        ($($($module:ident)::+ => $($kind:ty),+;)+) => {$({
            use k8s_openapi::$($module)::+::*;
            $(generator.subschema_for::<$kind>();)+
        })+};
    }
    add! {
        api::admissionregistration::v1 => MutatingAdmissionPolicy, MutatingAdmissionPolicyBinding,
            MutatingWebhookConfiguration, ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
            ValidatingWebhookConfiguration;
        api::admissionregistration::v1alpha1 => MutatingAdmissionPolicy, MutatingAdmissionPolicyBinding;
        api::admissionregistration::v1beta1 => MutatingAdmissionPolicy, MutatingAdmissionPolicyBinding;
        api::apiserverinternal::v1alpha1 => StorageVersion;
        api::apps::v1 => ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet;
        api::authentication::v1 => SelfSubjectReview, TokenRequest, TokenReview;
        api::authorization::v1 => LocalSubjectAccessReview, SelfSubjectAccessReview, SelfSubjectRulesReview,
            SubjectAccessReview;
        api::autoscaling::v1 => HorizontalPodAutoscaler, Scale;
        api::autoscaling::v2 => HorizontalPodAutoscaler;
        api::batch::v1 => CronJob, Job;
        api::certificates::v1 => CertificateSigningRequest;
        api::certificates::v1alpha1 => ClusterTrustBundle;
        api::certificates::v1beta1 => ClusterTrustBundle, PodCertificateRequest;
        api::coordination::v1 => Lease;
        api::coordination::v1alpha2 => LeaseCandidate;
        api::coordination::v1beta1 => LeaseCandidate;
        api::core::v1 => Binding, ComponentStatus, ConfigMap, Endpoints, Event, LimitRange, Namespace, Node,
            PersistentVolume, Pod, PodTemplate, ReplicationController, ResourceQuota, Secret, Service, ServiceAccount;
        api::discovery::v1 => EndpointSlice;
        api::events::v1 => Event;
        api::flowcontrol::v1 => FlowSchema, PriorityLevelConfiguration;
        api::networking::v1 => IPAddress, Ingress, IngressClass, NetworkPolicy, ServiceCIDR;
        api::networking::v1beta1 => IPAddress, ServiceCIDR;
        api::node::v1 => RuntimeClass;
        api::policy::v1 => Eviction, PodDisruptionBudget;
        api::rbac::v1 => ClusterRole, ClusterRoleBinding, Role, RoleBinding;
        api::resource::v1 => DeviceClass, ResourceClaim, ResourceClaimTemplate, ResourceSlice;
        api::resource::v1alpha3 => DeviceTaintRule, ResourcePoolStatusRequest;
        api::resource::v1beta1 => DeviceClass, ResourceClaim, ResourceClaimTemplate, ResourceSlice;
        api::resource::v1beta2 => DeviceClass, DeviceTaintRule, ResourceClaim, ResourceClaimTemplate, ResourceSlice;
        api::scheduling::v1 => PriorityClass;
        api::scheduling::v1alpha2 => PodGroup, Workload;
        api::storage::v1 => CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment,
            VolumeAttributesClass;
        api::storage::v1beta1 => VolumeAttributesClass;
        api::storagemigration::v1beta1 => StorageVersionMigration;
        apiextensions_apiserver::pkg::apis::apiextensions::v1 => CustomResourceDefinition;
        apimachinery::pkg::apis::meta::v1 => APIGroupList, APIResourceList, APIVersions, Patch, Status,
            WatchEvent<()>;
        apimachinery::pkg::version => Info;
        kube_aggregator::pkg::apis::apiregistration::v1 => APIService;
    }
    generator.take_definitions(false)
}

#[derive(Default)]
struct Table {
    numbers: HashMap<String, usize>,
    texts: Vec<String>,
    /// Numbers of the fields' descriptions, by `TYPE FIELD`.
    fields: HashMap<String, usize>,
    lines: String,
}

impl Table {
    fn text(&self) -> String {
        format!("{}\u{1}{}", self.texts.join("\0"), self.lines)
    }

    fn read(&mut self, name: &str, schema: &Value) {
        self.add("", name, schema["description"].as_str().unwrap_or_default().to_owned());

        for (field, schema) in schema["properties"].as_object().into_iter().flatten() {
            if let Some(description) = schema["description"].as_str() {
                let number = self.add("\t", field, description.to_owned());
                self.fields.insert(format!("{name} {field}"), number);
            }
        }
    }

    /// The lines of `columns.txt` with descriptions. A missing field is an error.
    fn columns(&self, lines: &str) -> io::Result<String> {
        let in_words = |line: &str| {
            let Some((column, field)) = line.split_once("\t=") else { return Ok(format!("{line}\n")) };
            match self.fields.get(field) {
                Some(number) => Ok(format!("{column}\t{}\n", self.texts[*number].replace('\n', "\\n"))),
                None => Err(io::Error::other(format!("{COLUMNS}: k8s-openapi has no field {field}"))),
            }
        };
        lines.lines().map(in_words).collect()
    }

    /// Returns the number of the description.
    fn add(&mut self, indent: &str, name: &str, description: String) -> usize {
        let next = self.texts.len();
        let number = *self.numbers.entry(description).or_insert_with_key(|text| {
            self.texts.push(text.clone());
            next
        });
        let _ = writeln!(self.lines, "{indent}{name} {number}");
        number
    }
}
