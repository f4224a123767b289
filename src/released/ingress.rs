//! `skiff::ingress::node::Setup`, with the methods of releases.

use std::sync::Arc;

use ipnet::IpNet;

use skiff_base::clock::ClockRef;
use skiff_base::problems::Problems;
use skiff_base::service::Scope;
use skiff_client::{Cache, Client, EventRecorder};
use skiff_ingress::node;
use skiff_sandbox::Children;

/// Dependencies of the proxy on a node.
pub struct Setup {
    pub node: String,
    pub cluster_domain: String,
    /// Watches at least Services and EndpointSlices.
    pub cache: Arc<Cache>,
    /// Whether `cache` watches all resources. Otherwise the rest is watched with `client`.
    pub has_full_cache: bool,
    /// Watches NetworkPolicies and Namespaces.
    pub policies: Arc<Cache>,
    pub pod_networks: Vec<IpNet>,
    pub client: Client,
    pub recorder: EventRecorder,
    pub clock: ClockRef,
}

impl Setup {
    /// Opens the ports that a served Ingress or Gateway needs. The process starts with the first connection.
    pub fn start(self, scope: &Scope, children: &Arc<Children>) {
        self.start_reporting(scope, children, None);
    }

    /// Like `start`. A port that another program has is a problem of the node.
    pub fn start_reporting(self, scope: &Scope, children: &Arc<Children>, problems: Option<Problems>) {
        let Self { node, cluster_domain, cache, has_full_cache, policies, pod_networks, client, recorder, clock } =
            self;
        let setup = node::Setup {
            node,
            cluster_domain,
            cache,
            has_full_cache,
            policies,
            pod_networks,
            client,
            recorder,
            clock,
        };
        setup.start(scope, children, problems, node::Ports::new(None));
    }
}
