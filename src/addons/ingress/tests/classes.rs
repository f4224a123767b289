//! Which Ingresses skiff serves, with whose defaults, and at which addresses.

use super::chart::values;
use super::guards::get_with_tls;
use super::*;

fn other_class(name: &str, controller: &str, annotations: &str) -> String {
    format!(
        "- {{kind: IngressClass, name: {name}, metadata: {{annotations: {{{annotations}}}}}, spec: {{controller: {controller}}}}}\n"
    )
}

#[tokio::test]
async fn another_class_takes_only_the_ingresses_that_can_be_meant_for_it() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &(ingress("k3s", "k3s/ a", "ingressClassName: traefik") + &ingress("plain", "plain/ a", ""));
    proxy.base += &ingress("own", "own/ a", "ingressClassName: skiff");
    for (class, k3s, plain) in [
        (other_class("vpn", "example.com/vpn", ""), "<a>", "<a>"),
        (
            other_class("vpn", "example.com/vpn", "ingressclass.kubernetes.io/is-default-class: 'true'"),
            "<a>",
            "404 Not",
        ),
        (other_class("edge", "traefik.io/ingress-controller", ""), "404 Not", "404 Not"),
    ] {
        proxy.apply(&class);
        proxy.check(&[("k3s/", k3s), ("plain/", plain)]).await;
    }
}

#[tokio::test]
async fn an_upgrade_publishes_no_ingress_that_another_class_has_kept() {
    let mut proxy = Proxy::new().await;
    proxy.base += &(ingress("own", "own/ a", "ingressClassName: skiff") + &ingress("plain", "plain/ a", "") + ROLE);
    proxy.apply(&other_class("nginx", "k8s.io/ingress-nginx", ""));
    proxy.check(&[("plain/", "404 Not")]).await;
    proxy.apply(&other_class("vpn", "example.com/vpn", ""));
    proxy.check(&[("plain/", "<a>")]).await;
}

#[tokio::test]
async fn a_plain_ingress_redirects_only_in_a_cluster_that_always_did() {
    let tls = "tls: [{hosts: [web]}]";
    let mut new = Proxy::of_new_cluster().await;
    new.apply(&ingress("i", "web/ a", tls));
    new.check(&[("web/", "<a>")]).await;
    assert!(get_with_tls(&new, "web/").await.contains("<a>"));
    new.apply(&ingress("i", "web/ a proxy-body-size=1m", tls));
    new.check(&[("web/", "308 Permanent")]).await;

    let of_skiff = ingress("i", "web/ a", &format!("{tls}, ingressClassName: skiff"));
    new.apply(&of_skiff);
    new.check(&[("web/", "308 Permanent")]).await;
    new.apply(&of_skiff.replace("annotations: {", "annotations: {ingress.skiff.io/class-is-defaulted: 'true'"));
    new.check(&[("web/", "<a>")]).await;

    let mut upgraded = Proxy::new().await;
    upgraded.base += &(ingress("i", "web/ a", tls) + ROLE);
    upgraded.apply("");
    upgraded.check(&[("web/", "308 Permanent")]).await;
    upgraded.apply(&class("ingress.skiff.io/defaults: traefik"));
    upgraded.check(&[("web/", "<a>")]).await;
}

#[tokio::test]
async fn a_class_with_an_address_answers_only_there() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &other_class("private", "skiff.io/ingress", "skiff.io/address-pool: lan");
    proxy.base += &(ingress("public", "both/ a", "") + &ingress("private", "both/ b", "ingressClassName: private"));
    proxy.base += &ingress("wiki", "wiki/ c", "ingressClassName: private");
    let published = |proxy: &Proxy| proxy.translation.statuses.last().unwrap().1.to_string();

    proxy.apply("");
    proxy.check(&[("both/", "<a>"), ("wiki/", "404 Not")]).await;
    proxy.warned("wiki AddressNotAssigned").await;
    assert_eq!(published(&proxy), r#"{"loadBalancer":{}}"#);

    let name = proxy.translation.services.keys().next().unwrap().name().to_owned();
    proxy.apply(&format!(
        "- {{kind: Service, name: kube-system/{name}, status: {{loadBalancer: {{ingress: [{{ip: 127.0.0.1}}]}}, \
         conditions: [{{type: skiff.io/LoadBalancer, status: 'True', reason: AddressPool, message: 127.0.0.1}}]}}}}\n"
    ));
    proxy.check(&[("both/", "<b>"), ("wiki/", "<c>")]).await;
    assert!(published(&proxy).contains("127.0.0.1"));
}

#[tokio::test]
async fn another_load_balancer_is_asked_for_an_address_as_on_k3s() {
    let asked = |proxy: &Proxy| proxy.translation.front_service.as_ref().map(crate::front_service::service);
    let site = ingress("i", "web/ a", "");

    let mut proxy = Proxy::of_new_cluster().await;
    proxy.apply("");
    assert_eq!(asked(&proxy), None);
    proxy.apply(&(values("service: {type: ClusterIP}") + &site));
    assert_eq!(asked(&proxy).unwrap().text("spec.type"), "ClusterIP");
    proxy.apply(&site);
    assert_eq!(asked(&proxy).unwrap().text("spec.type"), "LoadBalancer");
    proxy.apply(&(values("service: {annotations: {metallb.io/loadBalancerIPs: 192.0.2.9}}") + &site));
    assert_eq!(asked(&proxy).unwrap().text("spec.loadBalancerIP"), "192.0.2.9");

    let mut upgraded = Proxy::new().await;
    upgraded.apply(&(site + ROLE));
    assert_eq!(asked(&upgraded), None);
}

#[tokio::test]
async fn ingresses_publish_the_nodes_until_another_load_balancer_has_given_an_address() {
    let service = |status: &str| {
        format!(
            "- {{kind: Service, name: kube-system/skiff-ingress, metadata: {{labels: {{ingress.skiff.io/address: optional}}}}, \
             spec: {{type: LoadBalancer}}, status: {{{status}}}}}\n"
        )
    };
    let published = |proxy: &Proxy| proxy.translation.statuses.last().unwrap().1.to_string();
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &ingress("i", "web/ a", "");

    proxy.apply(&service(""));
    assert!(published(&proxy).contains("192.0.2.1") && proxy.translation.warnings.is_empty());
    proxy.apply(&service("loadBalancer: {ingress: [{ip: 192.0.2.9}]}"));
    assert_eq!(published(&proxy), r#"{"loadBalancer":{"ingress":[{"ip":"192.0.2.9"}]}}"#);
}
