//! What the fuzz targets call. Any input must end without a panic.

use std::net::SocketAddr;

use futures_util::FutureExt;

use super::expression::Budget;
use super::matching::Search;
pub use super::server::escaping_oracle::compare_escaped_requests;
use super::server::proxy_protocol;
use super::translate::{Inputs, Memo, Network, translate};
use super::{feed, path, traefik};
use skiff_client::Snapshot;
use skiff_object::kind::BUILT_IN;
use skiff_object::tree::json;
use skiff_object::view::gateway::KINDS;
use skiff_object::{Key, Object, Revision, Timestamp, Tree, TreePath};

pub fn read_proxy_protocol(mut input: &[u8]) {
    proxy_protocol::read(&mut input).now_or_never().expect("a slice never waits").ok();
}

/// Serves an IngressRoute with this rule and a guard, and routes a request. Returns whether that has found a route.
pub fn route_by_traefik_rule(rule: &str, host: &str, target: &str) -> bool {
    let mut class = traefik::takeover::class();
    class.set("name", ".skiff");
    let guard = json!({"kind": "Middleware", "name": "a.guard", "spec": {"ipAllowList": {"sourceRange": ["::/0"]}}});
    let routes = json!([{"match": rule, "middlewares": [{"name": "guard"}]}]);
    let route = json!({"kind": "IngressRoute", "name": "a.route", "spec": {"routes": routes}});
    translate_and_route(&[class, guard, route], host, target) > 0
}

/// Translates objects with the fields `kind` and `name`, and routes a request on each port. Returns how many found a route.
pub fn translate_and_route(objects: &[Tree], host: &str, target: &str) -> usize {
    let object = |tree: &Tree| {
        let kind = BUILT_IN.iter().chain(&KINDS).chain(&traefik::KINDS).find(|kind| kind.kind == tree.text("kind"))?;
        // The API has checked names, and nothing else can be relied on: definitions of routes may be replaced.
        let (namespace, name) = tree.text("name").split_once('.').filter(|_| !tree.text("name").contains('/'))?;
        Some(Object::new(kind.key(namespace, name), Revision(1), tree.to_string().into()))
    };
    let snap = Snapshot::of(objects.iter().filter_map(object), Timestamp::UNIX_EPOCH);
    let inputs = Inputs {
        routes: &snap,
        services: &snap,
        secrets: &|key: &Key| snap.object(key).cloned(),
        cluster_domain: "cluster.local",
        network: Network { policies: Some(&snap), pod_networks: &[], node: Some("n1") },
        addresses: Some(&[[192, 0, 2, 1].into()]),
        enter: &|_| Some(Default::default()),
    };
    let translation = translate(inputs, &mut Memo::default());
    feed::entries(inputs, &translation.references);

    let Ok(request) = http::Request::get(target).body(()) else { return 0 };
    let (head, ()) = request.into_parts();
    let Some(path) = path::normalize(head.uri.path()) else { return 0 };
    let is_routed = |port: &u16| {
        let mut search = Search::new(host, &path, &head, [192, 0, 2, 2].into(), Budget::SHARED_THREAD);
        translation.table.route(SocketAddr::from(([192, 0, 2, 1], *port)), None, &mut search).is_ok()
    };
    translation.table.ports.keys().map(|(port, _)| *port).filter(is_routed).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_of_the_fuzz_target_reach_a_route() {
        for seed in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../fuzz/seeds/ingress")).unwrap() {
            let seed: Tree = serde_json::from_slice(&std::fs::read(seed.unwrap().path()).unwrap()).unwrap();
            assert!(translate_and_route(seed.items("objects"), seed.text("host"), seed.text("target")) > 0, "{seed}");
        }
    }

    #[test]
    fn the_seeds_of_the_target_for_rules_match() {
        for seed in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../fuzz/seeds/traefik_rule")).unwrap()
        {
            let rule = std::fs::read_to_string(seed.unwrap().path()).unwrap();
            assert!(route_by_traefik_rule(&rule, "a.test", "/api/1?q=x"), "{rule}");
        }
    }
}
