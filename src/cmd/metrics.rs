//! The metrics API of a server: scrapes the kubelets with the API server's dialer, and serves `metrics.k8s.io`.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Method;

use skiff_apiserver::Api;
use skiff_apiserver::subresources::connect::ask_kubelet;
use skiff_apiserver::subresources::metrics::{self, UsageSource};
use skiff_base::clock::ClockRef;
use skiff_base::service::Scope;
use skiff_metrics_api::{self as metrics_api, Kubelets, Metrics};
use skiff_object::kind::NODE;
use skiff_object::tree::Tree;
use skiff_store::KeyRange;

/// Scrapes the kubelets in `scope`, and serves their metrics.
pub fn start(api: &Arc<Api>, scope: &Scope, own_node: Option<String>, clock: ClockRef) {
    let metrics = metrics_api::start(scope, Arc::new(OfApi { api: api.clone(), own_node }), clock);
    metrics::serve(api, Arc::new(Source(metrics)));
}

struct OfApi {
    api: Arc<Api>,
    own_node: Option<String>,
}

impl Kubelets for OfApi {
    fn nodes(&self) -> Vec<String> {
        let state = self.api.state();
        state.range(&KeyRange::resource(&NODE.resource())).map(|node| node.key().name().to_owned()).collect()
    }

    fn own_node(&self) -> Option<String> {
        self.own_node.clone()
    }

    fn read<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<Bytes, String>> {
        Box::pin(async move {
            let answer = ask_kubelet(&self.api, node, Method::GET, "/metrics/resource", Bytes::new()).await;
            answer.map_err(|status| status.message)
        })
    }
}

struct Source(Arc<Metrics>);

impl UsageSource for Source {
    fn prepare(&self, nodes: Vec<String>) -> BoxFuture<'_, ()> {
        Box::pin(async move { self.0.prepare(&nodes).await })
    }

    fn node(&self, name: &str) -> Option<Tree> {
        self.0.node(name).map(|usage| usage.to_tree())
    }

    fn history(&self, node: &str, pod: Option<(&str, &str)>) -> Vec<[u32; 3]> {
        let points = match pod {
            Some((namespace, name)) => self.0.pod_history(node, namespace, name),
            None => self.0.node_history(node),
        };
        points.iter().map(|point| [point.at_secs, point.cpu_millis, point.memory_kib]).collect()
    }

    fn pod(&self, node: &str, namespace: &str, name: &str) -> Option<Tree> {
        self.0.pod(node, namespace, name).map(|usage| usage.to_tree())
    }
}
