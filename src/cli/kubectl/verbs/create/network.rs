//! Generators of Services and Ingresses.

use super::{int_or_string, pairs};
use crate::prelude::*;

pub const COMMANDS: &[Command] = &[
    generator!("service|svc clusterip", "NAME", "v1/Service", [TCP, CLUSTER_IP], |cx| service(cx, "ClusterIP")),
    generator!("service|svc nodeport", "NAME", "v1/Service", [TCP, NODE_PORT], |cx| service(cx, "NodePort")),
    generator!("service|svc loadbalancer", "NAME", "v1/Service", [TCP], |cx| service(cx, "LoadBalancer")),
    generator!("service|svc externalname", "NAME", "v1/Service", [TCP, EXTERNAL], |cx| service(cx, "ExternalName")),
    generator!("ingress|ing", "NAME", "networking.k8s.io/v1/Ingress", [INGRESS], ingress),
];

const TCP: &str = "--tcp=PORT[:TARGET]  Port; repeatable";
const CLUSTER_IP: &str = "--clusterip=IP  Cluster IP; None for a headless Service";
const NODE_PORT: &str = "--node-port=N  Port on each node";
const EXTERNAL: &str = "--external-name=HOST  DNS name that the Service is an alias of";
const INGRESS: &str = "
    --rule=HOST/PATH=SERVICE:PORT[,tls[=SECRET]]  Rule; a path that ends with * is a prefix; repeatable
    --class=NAME  IngressClass
    --default-backend=SERVICE:PORT  Backend for requests that match no rule
    --annotation=KEY=VALUE  Annotation; repeatable";

fn service(cx: &Context, kind: &str) -> Result<Tree> {
    if cx.text("clusterip") != "None" {
        cx.required(if kind == "ExternalName" { "external-name" } else { "tcp" })?;
    }
    let labels = json!({"app": cx.name()?});
    let mut spec = json!({
        "type": kind,
        "selector": labels,
        "clusterIP": cx.text("clusterip"),
        "externalName": cx.text("external-name"),
    });
    for entry in cx.list("tcp") {
        let (port, target) = entry.split_once(':').unwrap_or((entry, entry));
        let port = json!({
            "name": entry.replace(':', "-"),
            "port": port.parse::<u16>().map_err(|_| anyhow!("invalid port {port:?}"))?,
            "targetPort": int_or_string(target),
            "nodePort": cx.int("node-port"),
            "protocol": "TCP",
        });
        spec.push_at("ports", port);
    }
    Ok(json!({"metadata": {"labels": labels}, "spec": spec}))
}

fn ingress(cx: &Context) -> Result<Tree> {
    ensure!(cx.has("rule") || cx.has("default-backend"), "an ingress needs --rule or --default-backend");
    let default = cx
        .value("default-backend")
        .map(|text| backend(text).context("default-backend should be in format servicename:serviceport"));
    let mut spec = json!({"ingressClassName": cx.value("class"), "defaultBackend": default.transpose()?});
    for rule in cx.all("rule") {
        add_rule(&mut spec, rule).ok_or_else(|| {
            anyhow!("rule {rule} is invalid and should be in format host/path=svcname:svcport[,tls[=secret]]")
        })?;
    }
    Ok(json!({"metadata": {"annotations": pairs(&cx.all("annotation"))?}, "spec": spec}))
}

fn add_rule(spec: &mut Tree, rule: &str) -> Option<()> {
    let (route, tls) = rule.split_once(',').unwrap_or((rule, ""));
    let (url, target) = route.split_once('=')?;
    let (host, path) = url.split_at(url.find('/')?);
    let (path, kind) = path.strip_suffix('*').map_or((path, "Exact"), |path| (path, "Prefix"));
    entry(spec, "rules", "host", host)?
        .push_at("http.paths", json!({"path": path, "pathType": kind, "backend": backend(target)?}));
    if !tls.is_empty() {
        let tls = entry(spec, "tls", "secretName", if tls == "tls" { "" } else { tls.strip_prefix("tls=")? })?;
        if !host.is_empty() && !tls.items("hosts").contains(&host.into()) {
            tls.push_at("hosts", host.into());
        }
    }
    Some(())
}

/// Finds or adds an element of a list.
fn entry<'a>(spec: &'a mut Tree, list: &str, key: &'static str, value: &str) -> Option<&'a mut Tree> {
    if spec.find(list, key, value).is_null() {
        spec.push_at(list, json!({key: value}));
    }
    spec.items_mut(list).iter_mut().find(|entry| entry[key] == value)
}

fn backend(text: &str) -> Option<Tree> {
    let (name, port) = text.split_once(':')?;
    let port = int_or_string(port);
    Some(json!({"service": {"name": name, "port": {(if port.is_number() { "number" } else { "name" }): port}}}))
}
