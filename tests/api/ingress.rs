//! The ingress controller: statuses, events, the nodes' access to Secrets, and the packaged definitions.

use serde_json::{Value, json};

use crate::objects::Objects;
use crate::server::Server;

const INGRESS: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses/web";
const GATEWAY_API: &str = "/apis/gateway.networking.k8s.io/v1";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

#[tokio::test]
async fn nodes_read_only_the_secrets_of_served_ingresses() {
    let server = Server::start().await;
    let api = Objects(server.admin().await);
    let as_node = |config: &mut kube::Config| {
        config.auth_info.impersonate = Some("system:node:n1".into());
        config.auth_info.impersonate_groups = Some(vec!["system:nodes".into()]);
    };
    let node = Objects(server.client(as_node).await);
    let secret = |name: &str| format!("/api/v1/namespaces/default/secrets?fieldSelector=metadata.name%3D{name}");
    let spec = "spec: {ingressClassName: skiff, tls: [{secretName: web}], defaultBackend: {service: {name: web, port: {number: 80}}}}";
    api.apply(INGRESS, "Ingress", spec).await;
    api.until_has("/api/v1/namespaces/default/events", "Secret default/web: not found").await;
    node.until_has(&secret("web"), "SecretList").await;
    assert!(node.get(&secret("other")).await.is_null());
    assert!(node.get("/api/v1/namespaces/default/secrets").await.is_null());

    let ready =
        "status: {conditions: [{type: Ready, status: 'True'}], addresses: [{type: InternalIP, address: 192.0.2.1}]}";
    api.apply("/api/v1/nodes/n1", "Node", ready).await;
    api.until_has(INGRESS, "192.0.2.1").await;
    api.patch(INGRESS, json!({"spec": {"ingressClassName": "nginx"}})).await;
    node.until(&secret("web"), Value::is_null).await;
    api.until(INGRESS, |ingress| ingress["status"] == json!({"loadBalancer": {}})).await;
}

#[tokio::test]
async fn routes_get_defaults_and_a_status_while_their_gateway_exists() {
    let server = Server::start().await;
    let api = Objects(server.admin().await);
    let [gateway, route] =
        ["gateways", "httproutes"].map(|plural| format!("{GATEWAY_API}/namespaces/default/{plural}/web"));
    api.apply(&gateway, "Gateway", "spec: {gatewayClassName: skiff, listeners: [{name: a, port: 80, protocol: HTTP}]}")
        .await;
    api.apply(
        &route,
        "HTTPRoute",
        "spec: {parentRefs: [{name: web}], rules: [{backendRefs: [{name: web, port: 80}]}]}",
    )
    .await;
    let stored = api.until_has(&route, "BackendNotFound").await;
    assert_eq!(stored["spec"]["rules"][0]["matches"], json!([{"path": {"type": "PathPrefix", "value": "/"}}]));
    api.until_has(&gateway, r#""attachedRoutes":1"#).await;
    api.apply("/api/v1/namespaces/default/services/web", "Service", "spec: {ports: [{port: 80}]}").await;
    api.until_has(&route, r#""reason":"ResolvedRefs""#).await;
    api.delete(&gateway).await;
    api.until_has(&route, r#""parents":[]"#).await;
}

#[tokio::test]
async fn definitions_of_users_replace_the_packaged_ones_for_good() {
    let mut server = Server::start().await;
    let api = Objects(server.admin().await);
    let [routes, grants] =
        ["httproutes", "referencegrants"].map(|it| format!("{DEFINITIONS}/{it}.gateway.networking.k8s.io"));
    let charts = format!("{DEFINITIONS}/helmcharts.helm.cattle.io");
    for path in [&grants, &charts] {
        api.until_has(path, r#""manager":"skiff""#).await;
    }
    let own = "metadata: {annotations: {api-approved.kubernetes.io: 'https://example.com/1'}}, \
               spec: {group: gateway.networking.k8s.io, scope: Namespaced, names: {kind: HTTPRoute, plural: httproutes}, \
               versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}";
    api.apply(&routes, "CustomResourceDefinition", own).await;
    for path in [&grants, &charts] {
        api.delete(path).await;
        api.until(path, Value::is_null).await;
    }
    let before = api.get(&routes).await;
    server.kill();
    server.launch().await;
    let api = Objects(server.admin().await);
    api.until_has(&charts, "Established").await;
    assert_eq!(api.get(&routes).await["spec"], before["spec"]);
    assert!(api.get(&grants).await.is_null(), "nothing is added to a group that users manage");
}

#[tokio::test]
async fn only_older_unchanged_definitions_are_upgraded() {
    let mut server = Server::start_with(&["--disable", "gateway-api"]).await;
    let api = Objects(server.admin().await);
    let path = |kind: &str| format!("{DEFINITIONS}/{}s.gateway.networking.k8s.io", kind.to_lowercase());
    let packaged = "unapproved, compact schema packaged with skiff";
    // In the order in which skiff visits them.
    let cases = [
        ("Gateway", 0, packaged),
        ("HTTPRoute", 999, packaged),
        ("GRPCRoute", 0, "https://example.com/1"),
        ("TLSRoute", 0, packaged),
    ];
    for (kind, revision, approval) in cases {
        let fields = format!(
            "metadata: {{labels: {{skiff.io/packaged: 'true'}}, annotations: {{api-approved.kubernetes.io: '{approval}', \
             skiff.io/packaged-revision: '{revision}'}}}}, \
             spec: {{group: gateway.networking.k8s.io, scope: Namespaced, names: {{kind: {kind}, plural: {}s}}, \
             versions: [{{name: v1, served: true, storage: true, schema: {{openAPIV3Schema: {{type: object}}}}}}]}}",
            kind.to_lowercase()
        );
        api.apply(&path(kind), "CustomResourceDefinition", &fields).await;
    }
    api.patch(&path("Gateway"), json!({"spec": {"names": {"shortNames": ["mine"]}}})).await;
    let route = format!("{GATEWAY_API}/namespaces/default/tlsroutes/kept");
    api.apply(&route, "TLSRoute", "metadata: {labels: {kept: here}}").await;
    server.kill();
    server.args.retain(|arg| arg != "--disable" && arg != "gateway-api");
    server.launch().await;
    let api = Objects(server.admin().await);
    let upgraded = api.until_has(&path("TLSRoute"), "backendRefs").await;
    assert_eq!(
        upgraded["metadata"]["annotations"]["skiff.io/packaged-generation"],
        upgraded["metadata"]["generation"].to_string()
    );
    api.until_has(&route, "here").await;
    for (kind, ..) in &cases[..3] {
        assert_eq!(
            api.get(&path(kind)).await["spec"]["versions"][0]["schema"]["openAPIV3Schema"],
            json!({"type": "object"}),
            "{kind}"
        );
    }
}
