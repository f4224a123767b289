//! The values of Traefik's chart, and when skiff leaves Traefik's resources alone.

use super::guards::{annotated, get_with_tls};
use super::routers::{LAN, middleware, route};
use super::*;

const SERVE: &str = "ingress.skiff.io/traefik-resources: 'true'";

pub fn values(yaml: &str) -> String {
    format!("- {{kind: HelmChartConfig, name: kube-system/traefik, spec: {{valuesContent: \"{yaml}\"}}}}\n")
}

fn site() -> String {
    route("site", "Host(`web`)", "a", "", "")
}

#[tokio::test]
async fn every_spelling_of_the_redirect_has_its_effect() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &(site() + &ingress("i", "ingress/ b", ""));
    let location = format!("Location: https://ingress:{}/x\r", proxy.https);
    for yaml in [
        "ports: {web: {redirectTo: websecure}}",
        "ports: {web: {redirectTo: {port: websecure}}}",
        "ports: {web: {redirections: {entryPoint: {to: websecure, scheme: https, permanent: true}}}}",
        "ports: {web: {http: {redirections: {entryPoint: {to: websecure}}}}}",
        "additionalArguments: ['--entryPoints.web.http.redirections.entryPoint.to=:$https']",
        "env: [{name: TRAEFIK_ENTRYPOINTS_WEB_HTTP_REDIRECTIONS_ENTRYPOINT_TO, value: websecure}]",
    ] {
        proxy.apply(&values(yaml));
        proxy
            .check(&[("web/", "301 Moved"), ("ingress/x", &location), ("ingress/.well-known/acme-challenge/x", "<b>")])
            .await;
        assert!(get_with_tls(&proxy, "ingress/").await.contains("<b>"), "{yaml}");
        assert!(proxy.translation.warnings.is_empty(), "{yaml}: {}", proxy.translation.warnings[0].message);
    }

    proxy.apply(&values("ports: {web: {redirectTo: websecure, forwardedHeaders: {trustedIPs: [127.0.0.0/8]}}}"));
    proxy.check(&[("web/|X-Forwarded-Proto: https", "<a>"), ("web/", "301 Moved")]).await;
}

#[tokio::test]
async fn a_further_entry_point_keeps_its_routes_from_the_usual_ports() {
    let mut proxy = Proxy::of_new_cluster().await;
    let port = proxy.reserve();
    proxy.base += &route("r", "Host(`route`)", "a", "", "entryPoints: [lan]");
    proxy.base += &(annotated("i", "ingress/ b", "traefik.ingress.kubernetes.io/router.entrypoints: lan") + &site());
    let proxies = "proxyProtocol: {trustedIPs: [127.0.0.1]}";
    proxy.apply(&values(&format!(
        "ports: {{lan: {{port: 1, exposedPort: {port}, expose: {{default: true}}, {proxies}}}}}"
    )));

    proxy.check(&[("route/", "404 Not"), ("ingress/", "404 Not")]).await;
    for (line, expected) in [("route/", "<a>"), ("ingress/", "<b>"), ("web/", "404 Not")] {
        assert!(exchange(connect(port).await, &request(line)).await.contains(expected), "{line}");
    }
    let announced = format!("PROXY TCP4 192.0.2.7 192.0.2.1 257 80\r\n{}", request("route/"));
    assert!(exchange(connect(port).await, &announced).await.contains("x-real-ip=192.0.2.7"));
}

#[tokio::test]
async fn the_guards_of_the_chart_hold_or_close() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &(site() + &ingress("i", "ingress/ b", "") + &middleware("kube-system/lan", LAN));
    proxy.base += &middleware("kube-system/zip", "compress: {}");
    for (yaml, expected) in [
        ("ports: {web: {middlewares: [kube-system-lan@kubernetescrd]}}", "403 Forbidden"),
        ("additionalArguments: [--entrypoints.web.http.middlewares=crowdsec@file]", "503 Service"),
        ("ports: {web: {expose: false}}", "503 Service"),
        ("additionalArguments: ['--entrypoints.web.address=127.0.0.1:80']", "503 Service"),
        ("ports: {web: null}", "503 Service"),
        ("ports: {web: {expose: {default: null}}}", "503 Service"),
        ("ports: {web: {http: {encodedCharacters: {allowEncodedSlash: false}}}}", "503 Service"),
        (
            "{ports: {web: {middlewares: [kube-system-lan@kubernetescrd]}}, \
             additionalArguments: [--entrypoints.web.http.middlewares=kube-system-zip@kubernetescrd]}",
            "403 Forbidden",
        ),
        (
            "{providers: {file: {enabled: false, watch: true}}, rbac: {namespaced: false}, api: {insecure: true}}",
            "200 OK",
        ),
        ("providers: {file: {enabled: true}}", "503 Service"),
        ("rbac: {namespaced: true}", "503 Service"),
        ("volumes: [{name: static, mountPath: /etc/traefik/, type: configMap}]", "503 Service"),
        ("volumes: [{name: certificates, mountPath: /etc/traefik/certs, type: secret}]", "200 OK"),
        ("additionalVolumeMounts: [{name: static, mountPath: /etc/traefik/traefik.yml}]", "503 Service"),
        ("ingressRoute: {admin: {enabled: true, middlewares: [{name: lan}]}}", "503 Service"),
        ("{deployment: {replicas: 2}, ingressRoute: {dashboard: {enabled: true}}}", "200 OK"),
        ("deployment: {replicas: 0}", "503 Service"),
        ("deployment: {enabled: false}", "503 Service"),
        ("aValueOfTomorrow: 1", "503 Service"),
        ("ports: [", "503 Service"),
    ] {
        proxy.apply(&values(yaml));
        proxy.check(&[("web/", expected), ("ingress/", expected)]).await;
    }
    proxy.warned("traefik InvalidValues: valuesContent").await;

    let internal = "{service: {type: ClusterIP}, hostNetwork: false, ports: {ssh: {hostPort: 2222}}}";
    for yaml in [
        "service: {loadBalancerSourceRanges: [192.0.2.0/24]}",
        "service: {loadBalancerClass: vpn}",
        "service: {type: LoadBalancer, spec: {type: ClusterIP}}",
        "service: {type: ClusterIP, externalIPs: [192.0.2.1]}",
        internal,
    ] {
        proxy.apply(&values(yaml));
        assert_eq!(proxy.get("web/").await, "", "{yaml}");
    }
    proxy.apply(&values("service: {type: ClusterIP, externalIPs: [127.0.0.1]}"));
    proxy.check(&[("web/", "<a>")]).await;
}

#[tokio::test]
async fn a_variable_or_an_earlier_flag_admits_nobody_whom_traefik_keeps_out() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &middleware("lan", "ipAllowList: {sourceRange: [192.0.2.7], ipStrategy: {depth: 1}}");
    proxy.base += &route("r", "Host(`web`)", "a", "middlewares: [{name: lan}]", "");
    proxy.base += &ingress("i", "ingress/ b", "");
    proxy.apply(&values(
        "{providers: {kubernetesIngress: {namespaces: [shop]}}, env: [\
         {name: TRAEFIK_PROVIDERS_KUBERNETESINGRESS_NAMESPACES, value: default}, \
         {name: TRAEFIK_ENTRYPOINTS_WEB_FORWARDEDHEADERS_INSECURE, value: 'true'}]}",
    ));
    proxy.check(&[("ingress/", "404 Not"), ("web/|X-Forwarded-For: 192.0.2.7", "403 Forbidden")]).await;

    let flag = "--entrypoints.web.forwardedheaders.trustedips";
    proxy.apply(&values(&format!("additionalArguments: [{flag}=127.0.0.1, {flag}=192.0.2.1]")));
    proxy.check(&[("web/|X-Forwarded-For: 192.0.2.7", "403 Forbidden")]).await;
}

#[tokio::test]
async fn a_flag_for_the_certificates_of_an_entry_point_turns_its_tls_on() {
    let mut proxy = Proxy::of_new_cluster().await;
    let port = proxy.reserve();
    let (pem, key) = certificate("web");
    proxy.base += &(secret("tls", &pem, &key) + &route("r", "Host(`web`)", "a", "", "entryPoints: [lan]"));
    proxy.base += "- {kind: TLSStore, name: default, spec: {defaultCertificate: {secretName: tls}}}\n";
    proxy.apply(&values(&format!(
        "{{ports: {{lan: {{port: {port}, expose: true}}}}, additionalArguments: ['--entrypoints.lan.http.tls.domains[0].main=web']}}"
    )));

    let connector = tokio_rustls::TlsConnector::from(Arc::new(tls::client_config(&pem, None).unwrap()));
    let stream = connector.connect("web".try_into().unwrap(), connect(port).await).await.unwrap();
    assert!(exchange(stream, &request("web/")).await.contains("<a>"));
}

#[tokio::test]
async fn values_without_an_effect_are_named_and_stay_secret() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.apply(&values("{image: {tag: v3}, api: {dashboard: true}, env: [{name: CF_TOKEN, value: hunter2}], certResolvers: {le: {email: hunter2}}}"));
    proxy.warned("no effect on the built-in ingress: api.dashboard, certResolvers.le.email\n").await;
    assert!(proxy.sent.values().all(|entry| !String::from_utf8_lossy(&entry.bytes).contains("hunter2")));
}

#[tokio::test]
async fn an_upgrade_publishes_no_route_by_itself() {
    let mut proxy = Proxy::new().await;
    proxy.base += &(ingress("i", "ingress/ b", "") + ROLE);
    let own = route("own", "Host(`own`)", "b", "", "ingressClassName: skiff");
    proxy.apply(&(site() + &own + &values("ports: {web: {redirectTo: websecure}}")));
    proxy.check(&[("web/", "404 Not"), ("own/", "404 Not"), ("ingress/", "<b>")]).await;
    proxy.warned("site NotServed: skiff has not served Traefik's resources here").await;

    proxy.apply(&(site() + &class(SERVE)));
    proxy.check(&[("web/", "<a>")]).await;

    // Without such objects at the time of the upgrade, there is nothing to hold.
    proxy.decided = None;
    proxy.apply("");
    proxy.apply(&site());
    proxy.check(&[("web/", "<a>")]).await;
}

#[tokio::test]
async fn the_routes_of_a_real_traefik_are_left_alone_also_when_it_has_gone() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &(site() + &route("own", "Host(`own`)", "b", "", "ingressClassName: skiff"));
    let workload =
        "- {kind: Deployment, name: edge/proxy, spec: {template: {spec: {containers: [{image: 'traefik:v3'}]}}}}\n";
    let rights = "- {kind: ClusterRole, name: proxy, rules: [{apiGroups: [traefik.io], resources: [ingressroutes]}]}\n\
                  - {kind: ClusterRoleBinding, name: proxy, roleRef: {name: proxy}, subjects: [{kind: ServiceAccount, name: default, namespace: edge}]}\n";

    proxy.apply(&format!("{workload}{}", rights.replace("ServiceAccount", "Group")));
    proxy.check(&[("web/", "<a>")]).await;
    proxy.apply(&format!("{workload}{rights}"));
    proxy.check(&[("web/", "404 Not"), ("own/", "<b>")]).await;
    assert!(proxy.translation.warnings.is_empty());

    proxy.apply("");
    proxy.check(&[("web/", "404 Not")]).await;
    proxy.warned("site NotServed").await;
}

#[tokio::test]
async fn a_request_that_is_spared_the_redirect_meets_the_guards_of_https() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &(site() + &ingress("solver", "=web/.well-known/acme-challenge/token b", ""));
    proxy.base += &middleware("kube-system/lan", LAN);
    let web = "redirectTo: websecure, forwardedHeaders: {insecure: true}";
    proxy.apply(&values(&format!(
        "ports: {{web: {{{web}}}, websecure: {{middlewares: [kube-system-lan@kubernetescrd]}}}}"
    )));
    proxy.check(&[("web/", "301 Moved"), ("web/|X-Forwarded-Proto: https", "403 Forbidden")]).await;
    proxy
        .check(&[
            ("web/.well-known/acme-challenge/x", "403 Forbidden"),
            ("web/.well-known/acme-challenge/token", "<b>"),
        ])
        .await;
}

#[tokio::test]
async fn ingresses_keep_the_guards_of_the_chart_beside_a_real_traefik() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &(ingress("i", "ingress/ b", "ingressClassName: skiff") + &middleware("kube-system/a.lan", LAN));
    proxy.base += &values("ports: {web: {middlewares: [kube-system-a-lan@kubernetescrd]}}");
    for other in ["", "- {kind: IngressClass, name: traefik, spec: {controller: traefik.io/ingress-controller}}\n", ""]
    {
        proxy.apply(other);
        proxy.check(&[("ingress/", "403 Forbidden")]).await;
    }
}

#[tokio::test]
async fn an_ingress_that_is_enabled_again_publishes_no_route_by_itself() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &(ingress("i", "ingress/ b", "") + &site());
    proxy.apply("- {kind: Namespace, name: kube-system, metadata: {creationTimestamp: '1960-01-01T00:00:00Z'}}\n");
    proxy.check(&[("web/", "404 Not"), ("ingress/", "<b>")]).await;
}

#[tokio::test]
async fn the_chart_chooses_among_the_ingresses_that_are_meant_for_traefik() {
    let mut proxy = Proxy::of_new_cluster().await;
    proxy.base += &ingress("named", "named/ a", "ingressClassName: traefik");
    proxy.base += &ingress("own", "own/ b", "ingressClassName: skiff");
    for (choice, expected) in [
        ("enabled: false", "404 Not"),
        ("enabled: true", "<a>"),
        ("ingressClass: public", "404 Not"),
        ("ingressClass: traefik", "<a>"),
        ("namespaces: [shop]", "404 Not"),
        ("namespaces: [shop, default]", "<a>"),
        ("labelSelector: publish=yes", "404 Not"),
        ("labelSelector: publish!=no", "<a>"),
        ("labelSelector: '=('", "404 Not"),
    ] {
        proxy.apply(&values(&format!("providers: {{kubernetesIngress: {{{choice}}}}}")));
        proxy.check(&[("named/", expected), ("own/", "<b>")]).await;
    }
    proxy.warned("named NotServed: providers.kubernetesIngress.labelSelector in the HelmChartConfig").await;
}
