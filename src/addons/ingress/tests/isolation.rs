//! ExternalNames and `auth-url` against the NetworkPolicies of other namespaces.

use super::*;

/// With the Service `b/db` for pods with `app: db`, and Ingresses that name it: `name` and `auth`.
async fn with_database() -> Proxy {
    let mut proxy = Proxy::new().await;
    let port = backend::echo("db").await;
    proxy.base += &format!(
        "- {{kind: Namespace, name: default, metadata: {{labels: {{team: web}}}}}}\n\
         - {{kind: Service, name: b/db, spec: {{selector: {{app: db}}, clusterIPs: [203.0.113.1], \
         ports: [{{port: 80, targetPort: http, protocol: TCP}}]}}}}\n\
         - {{kind: EndpointSlice, name: b/db, metadata: {{labels: {{kubernetes.io/service-name: db}}}}, \
         ports: [{{port: {port}}}], endpoints: [{{addresses: [127.0.0.1]}}]}}\n"
    );
    proxy.base += &(external("name", "db.b.svc") + &ingress("auth", "auth/ a auth-url=http://db.b.svc/", ""));
    proxy
}

/// An ExternalName Service, and an Ingress for it with the same name as its host.
fn external(name: &str, host: &str) -> String {
    format!("- {{kind: Service, name: {name}, spec: {{type: ExternalName, externalName: '{host}'}}}}\n")
        + &ingress(name, &format!("{name}/ {name}"), "")
}

fn policy(spec: &str) -> String {
    format!("- {{kind: NetworkPolicy, name: b/policy, spec: {{{spec}}}}}\n")
}

#[tokio::test]
async fn a_service_of_another_namespace_is_reached_only_if_its_policies_admit_this_one() {
    let mut proxy = with_database().await;
    let open = [
        "policyTypes: [Egress]",
        "podSelector: {matchLabels: {app: cache}}",
        "ingress: [{}]",
        "ingress: [{from: [{namespaceSelector: {matchLabels: {team: web}}}], ports: [{port: http}]}]",
        "ingress: [{ports: [{port: 1024, endPort: 65535}]}]",
    ];
    for spec in open {
        proxy.apply(&policy(spec));
        proxy.check(&[("name/", "<db>"), ("auth/", "<a>")]).await;
    }

    let closed = [
        "policyTypes: [Ingress]",
        "podSelector: {matchLabels: {tier: data}}",
        "ingress: [{from: [{podSelector: {}}]}]",
        "ingress: [{from: [{namespaceSelector: {matchLabels: {team: other}}}]}]",
        "ingress: [{from: [{namespaceSelector: {}, podSelector: {matchLabels: {app: web}}}]}]",
        "ingress: [{ports: [{port: 80}, {protocol: UDP}]}]",
    ];
    for spec in closed {
        proxy.apply(&policy(spec));
        proxy.check(&[("name/", "503 Service"), ("auth/", "503 Service")]).await;
    }
    proxy.warned("name BackendNotPermitted: NetworkPolicies may close the pods of Service b/db").await;
}

#[tokio::test]
async fn closed_pods_are_not_reached_by_their_addresses() {
    let mut proxy = with_database().await;
    let addresses = [("pod", "198.51.100.7"), ("mapped", "::ffff:198.51.100.7"), ("service", "203.0.113.1")];
    proxy.base += &addresses.map(|(name, address)| external(name, address)).concat();
    proxy.apply(&policy(""));
    proxy.check(&[("pod/", "503 Service"), ("mapped/", "503 Service"), ("service/", "503 Service")]).await;
    proxy.warned("Service 203.0.113.1: 203.0.113.1:80 leads to pods").await;
}

#[tokio::test]
async fn only_the_namespace_of_traefik_has_the_rights_of_its_pod() {
    let mut proxy = with_database().await;
    proxy.base += "- {kind: Namespace, name: kube-system}\n";
    proxy.base += "- {kind: Service, name: kube-system/shared, spec: {type: ExternalName, externalName: db.b.svc}}\n";
    proxy.base += &ingress("kube-system/shared", "shared/ shared", "");
    let traefik = "namespaceSelector: {}, podSelector: {matchLabels: {app.kubernetes.io/name: traefik}}";
    proxy.apply(&policy(&format!("ingress: [{{from: [{{{traefik}}}]}}]")));
    proxy.check(&[("shared/", "<db>"), ("name/", "503 Service")]).await;
}
