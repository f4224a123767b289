//! Gateways with their own addresses, and Services that take the ports of the nodes.

use super::gateway::{PLAIN, gateway_with, own_reasons, route, status};
use super::*;

pub fn load_balancer(name: &str, ip: &str) -> String {
    format!(
        "- {{kind: Service, name: {name}, spec: {{ports: [{{port: $http, protocol: TCP}}]}}, status: {{loadBalancer: {{ingress: \
         [{{ip: {ip}}}]}}, conditions: [{{type: skiff.io/LoadBalancer, status: 'True', reason: AddressPool, message: {ip}}}]}}}}\n"
    )
}

#[tokio::test]
async fn an_own_address_serves_only_its_gateway() {
    let mut proxy = Proxy::new().await;
    proxy.base += &(ingresses(&["web/ a"]) + &route("HTTP r shop", &[("b", "")]));
    let gateway = gateway_with(&[PLAIN], "addresses: [{value: 127.0.0.1}], infrastructure: {labels: {team: shop}}");
    proxy.apply(&gateway);
    assert_eq!(own_reasons(status(&proxy, "gw")), "Accepted AddressNotAssigned ResolvedRefs");
    let (key, service) = proxy.translation.services.pop_first().unwrap();
    assert_eq!(service.text("metadata.labels.team"), "shop");

    proxy.apply(&(load_balancer(key.name(), "127.0.0.2") + &gateway));
    assert_eq!(own_reasons(status(&proxy, "gw")), "Accepted AddressNotUsable ResolvedRefs");
    proxy.check(&[("web/", "<a>"), ("shop/", "404 Not")]).await;

    proxy.apply(&(load_balancer(key.name(), "127.0.0.1") + &gateway));
    assert_eq!(status(&proxy, "gw").items("addresses")[0].text("value"), "127.0.0.1");
    proxy.check(&[("web/", "404 Not"), ("shop/", "<b>")]).await;

    proxy.apply(&gateway_with(&[PLAIN], "addresses: [{type: Hostname, value: shop}]"));
    assert_eq!(own_reasons(status(&proxy, "gw")), "UnsupportedAddress Invalid ResolvedRefs");
    assert!(proxy.translation.services.is_empty());
}

#[tokio::test]
async fn a_load_balancer_on_a_port_of_the_nodes_is_reported_to_both_sides() {
    let mut proxy = Proxy::new().await;
    proxy.apply(
        &[ingresses(&["web/ a"]), load_balancer("pooled", "192.0.2.9"), load_balancer("lb", "192.0.2.1")].concat(),
    );
    proxy.warned(&format!("i0 PortUnavailable: Service default/lb takes port {}", proxy.http)).await;
    proxy.warned("lb PortConflict").await;
    assert_eq!(proxy.translation.warnings.len(), 2);
}
