//! Tells the transport which destinations are the cluster's own, and so bypass an HTTP proxy.

use std::sync::Arc;

use skiff_client::Cache;
use skiff_config::NetworkConfig;
use skiff_object::view::Node;

pub fn exempt_cluster(network: &NetworkConfig) {
    let networks = [&network.cluster_cidrs[..], &network.service_cidrs].concat();
    skiff_transport::exempt_cluster(&networks, &network.cluster_domain);
}

pub fn exempt_nodes(cache: &Arc<Cache>) {
    // Weak, so that the cache and its store close when skiff stops.
    let cache = Arc::downgrade(cache);
    skiff_transport::exempt_nodes(move |ip| {
        let Some(cache) = cache.upgrade() else { return false };
        let nodes = cache.snapshot().list::<Node>("");
        nodes.iter().flat_map(|node| &node.status.addresses).any(|it| it.address.parse() == Ok(ip))
    });
}
