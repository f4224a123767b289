//! The aggregation layer: an APIService routes a group version to a Service.
//!
//! [`controller`] syncs the routing table and probes each server's availability and resources. [`proxy`] forwards
//! requests on behalf of the user. [`discovery`] merges remote groups into discovery. [`local`] maintains the local
//! APIServices.

pub mod controller;
pub(crate) mod discovery;
mod local;
pub mod proxy;
pub mod remote;

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;

use super::outgoing::pool::Pool;
use super::pipeline::Api;
use crate::dialer::Dialer;
use skiff_base::service::Scope;
use skiff_object::Target;
use skiff_object::tree::{Tree, TreePath};
use skiff_security::dynamic_certificate::DynamicCertificate;

pub(crate) const SERVICES: &str = "apiservices.apiregistration.k8s.io";

/// A group version of an aggregated API server.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Remote {
    pub name: String,
    pub group: String,
    pub version: String,
    /// Group priority and version priority.
    pub priority: (i64, i64),
    pub namespace: String,
    pub service: String,
    pub port: u16,
    pub ca_bundle: String,
    pub insecure: bool,
    /// The `Available` condition.
    pub is_available: bool,
    /// Its resources, in the aggregated discovery format.
    pub resources: Vec<Tree>,
}

impl Remote {
    /// Parses an APIService. Returns `None` for a local one.
    pub fn read(object: &Tree) -> Option<Self> {
        let service = object.at("spec.service").filter(|service| service.is_object())?;
        let conditions = object.items("status.conditions");
        Some(Self {
            name: object.text("metadata.name").into(),
            group: object.text("spec.group").into(),
            version: object.text("spec.version").into(),
            priority: (
                object.int("spec.groupPriorityMinimum").unwrap_or(0),
                object.int("spec.versionPriority").unwrap_or(0),
            ),
            namespace: service.text("namespace").into(),
            service: service.text("name").into(),
            port: service.int("port").and_then(|port| u16::try_from(port).ok()).unwrap_or(443),
            ca_bundle: object.text("spec.caBundle").into(),
            insecure: object.flag("spec.insecureSkipTLSVerify") == Some(true),
            is_available: conditions.iter().any(|one| one.text("type") == "Available" && one.text("status") == "True"),
            resources: Vec::new(),
        })
    }

    /// The group and version.
    pub fn serves(&self) -> (String, String) {
        (self.group.clone(), self.version.clone())
    }

    /// The path of its discovery document.
    pub fn root(&self) -> String {
        match self.group.as_str() {
            "" => format!("/api/{}", self.version),
            group => format!("/apis/{group}/{}", self.version),
        }
    }
}

/// The remote APIServices by group and version.
pub type Table = BTreeMap<(String, String), Arc<Remote>>;

/// Routes requests to aggregated API servers.
pub struct Aggregator {
    table: ArcSwap<Table>,
    pool: Pool,
}

impl Aggregator {
    /// `identity` is the front-proxy client certificate.
    pub fn new(identity: Option<Arc<DynamicCertificate>>, dialer: Arc<dyn Dialer>, scope: Scope) -> Self {
        Self { table: ArcSwap::default(), pool: remote::pool(identity, dialer, scope) }
    }

    pub fn load(&self) -> Arc<Table> {
        self.table.load_full()
    }

    /// The aggregated server for `target`, if any.
    pub fn serving(&self, target: &Target) -> Option<Arc<Remote>> {
        let table = self.table.load();
        if table.is_empty() {
            return None;
        }
        table.get(&(target.group.clone(), target.version.clone())).cloned()
    }

    /// The aggregated server for `path`, if any.
    pub fn route(&self, path: &str) -> Option<Arc<Remote>> {
        let table = self.table.load();
        if table.is_empty() {
            return None;
        }
        let mut steps = path.strip_prefix("/apis/")?.split('/');
        let (group, version) = (steps.next()?, steps.next()?);
        table.get(&(group.to_owned(), version.to_owned())).cloned()
    }
}

/// Starts watching APIServices.
pub fn start(api: &Arc<Api>, scope: &Scope) {
    let api = api.clone();
    scope.supervise("aggregation", move || controller::run(api.clone()));
}
