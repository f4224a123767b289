//! Ingress and Gateway API on a server and an agent, reached from outside the cluster.

use super::load_balancer::POOL;
use super::site::Site;
use super::start_web;

const ROUTES: &str = "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  ingressClassName: skiff
  tls: [{hosts: [web.test], secretName: web}]
  rules: [{host: web.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: web}
spec: {gatewayClassName: skiff, listeners: [{name: http, port: 8080, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec: {parentRefs: [{name: web}], rules: [{backendRefs: [{name: web, port: 80}]}]}
";

/// A Gateway with its own address, whose backend is the Ingress above, behind TLS.
const DEDICATED: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: own}
spec:
  gatewayClassName: skiff
  addresses: [{value: 192.0.2.205}]
  infrastructure: {annotations: {skiff.io/address-pool: lan}}
  listeners: [{name: http, port: 8080, protocol: HTTP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: own}
spec: {parentRefs: [{name: own}], rules: [{backendRefs: [{name: secure, port: 443}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: secure}
spec: {ports: [{port: 443}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: secure, labels: {kubernetes.io/service-name: secure}}
addressType: IPv4
ports: [{port: 443}]
endpoints: [{addresses: [192.0.2.1]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: secure}
spec:
  targetRefs: [{group: '', kind: Service, name: secure}]
  validation: {hostname: web.test, caCertificateRefs: [{group: '', kind: ConfigMap, name: ca}]}
";

const EXTERNAL: &str = "
apiVersion: v1
kind: Service
metadata: {name: external}
spec: {type: ExternalName, externalName: 192.0.2.1}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: external}
spec: {defaultBackend: {service: {name: external, port: {number: 8080}}}}
";

#[test]
fn every_node_serves_routes_and_renewed_certificates() {
    let site = Site::start(1, &[POOL]);
    let trusted = tempfile::NamedTempFile::new().unwrap();
    let fetch = |node: usize, url: &str| {
        let mut curl = site.command("lan", "curl");
        curl.args(["-sL", "-m10", "--noproxy", "*", "--connect-to", &format!("::192.0.2.{node}:"), url, "--cacert"]);
        curl.arg(trusted.path()).output().unwrap()
    };
    let is_closed = |site: &Site| site.machines().all(|node| fetch(node, "http://web.test").status.code() == Some(7));
    let reaches_all_pods = |url| {
        for (node, pod) in [(1, b"n1"), (1, b"n2"), (2, b"n1"), (2, b"n2")] {
            site.wait(url, |_| fetch(node, url).stdout.starts_with(pod));
        }
    };
    start_web(&site);
    site.wait("Gateway API", |site| {
        site.try_kubectl("get --raw /apis/gateway.networking.k8s.io/v1/referencegrants").is_ok()
    });
    assert!(is_closed(&site));
    site.apply(ROUTES);
    for _ in 0..2 {
        let made = rcgen::generate_simple_self_signed(["web.test".to_owned()]).unwrap();
        std::fs::write(trusted.path(), made.cert.pem()).unwrap();
        let data = serde_json::json!({"tls.crt": made.cert.pem(), "tls.key": made.signing_key.serialize_pem()});
        site.apply(&format!("apiVersion: v1\nkind: Secret\nmetadata: {{name: web}}\nstringData: {data}"));
        reaches_all_pods("http://web.test");
    }
    reaches_all_pods("http://web.test:8080");
    site.wait("addresses", |site| site.kubectl("get ingress web").contains("192.0.2.1,192.0.2.2"));
    let series =
        r#"skiff_ingress_request_duration_seconds_count{kind="Ingress",namespace="default",name="web",code="308"}"#;
    site.wait("metrics", |site| {
        site.try_kubectl("get --raw /api/v1/nodes/n2/proxy/metrics").is_ok_and(|it| it.contains(series))
    });
    site.apply(EXTERNAL);
    site.wait("the external name", |_| fetch(2, "http://external.test").stdout.starts_with(b"n"));

    // The agent holds the address, so it has to read the policy and the ConfigMap.
    site.kubectl("label node n1 node.kubernetes.io/exclude-from-external-load-balancers=true");
    site.apply(DEDICATED);
    site.wait("a missing CA", |_| fetch(205, "http://web.test:8080").stdout.starts_with(b"500"));
    let data = serde_json::json!({"ca.crt": std::fs::read_to_string(trusted.path()).unwrap()});
    site.apply(&format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: ca}}\ndata: {data}"));
    site.wait("a verified backend", |_| fetch(205, "http://web.test:8080").stdout.starts_with(b"n"));
    site.kubectl("delete --raw /apis/gateway.networking.k8s.io/v1/namespaces/default/gateways/own");
    site.wait("a free address", |site| site.holders("192.0.2.205").is_empty());

    site.kubectl("delete ingress web external");
    site.wait("closed ports", is_closed);
}

const ONLY_TRAEFIK: &str = "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {ingressClassName: traefik, defaultBackend: {service: {name: web, port: {number: 80}}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-traefik}
spec:
  podSelector: {}
  ingress:
  - from:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
      podSelector: {matchLabels: {app.kubernetes.io/name: traefik}}
";

const NODE_PORT: &str = "
apiVersion: v1
kind: Service
metadata: {name: direct}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, nodePort: 30099}]}
";

#[test]
fn a_policy_for_traefik_admits_the_ingress_but_no_node_port() {
    let site = Site::start(1, &[]);
    let fetch =
        |url: &str| site.command("lan", "curl").args(["-s", "-m1", "--noproxy", "*", url]).output().unwrap().stdout;
    start_web(&site);
    site.apply(NODE_PORT);
    site.wait("the other node's pod at the node port", |_| fetch("http://192.0.2.1:30099").starts_with(b"n2"));

    site.apply(ONLY_TRAEFIK);
    site.wait("a closed node port", |_| (0..8).all(|_| fetch("http://192.0.2.1:30099").is_empty()));
    for (url, pod) in [("http://192.0.2.1", b"n2"), ("http://192.0.2.2", b"n1")] {
        site.wait("the other node's pod through the ingress", |_| fetch(url).starts_with(pod));
    }
}
