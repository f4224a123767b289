//! `kubectl expose`.

use super::create::{self, int_or_string, pairs};
use crate::manifests;
use crate::prelude::*;

pub const COMMANDS: &[Command] = &[Command {
    name: "expose",
    usage: "TYPE NAME | TYPE/NAME",
    about: "Create a Service for a workload, pod or Service",
    flags: &[FLAGS, FILES, create::OVERRIDES, DRY_RUN, OUTPUT, write::RECORD, write::MANAGER, write::SAVE_CONFIG],
    run,
}];

const FLAGS: &str = "
    --name=NAME  Name of the Service [default: that of the object]
    --port=N  Port of the Service [default: the object's ports]
    --target-port=PORT  Number or name of the container port
    --protocol=PROTOCOL  TCP, UDP or SCTP
    --type=TYPE  ClusterIP, NodePort or LoadBalancer
    --selector=KEY=VALUE,...  Pod selector [default: that of the object]
    -l, --labels=KEY=VALUE,...  Labels [default: those of the object]
    --cluster-ip=IP  Cluster IP; None for a headless Service
    --external-ip=IP  Additional external IP
    --load-balancer-ip=IP  IP to request from the load balancer
    --session-affinity=None|ClientIP  Session affinity";

const NAME_BYTES_MAX: usize = 63;

fn run(cx: &Context) -> Result<()> {
    // `select::objects` would read --selector as a filter.
    let objects = match manifests::are_given(cx) {
        true => manifests::load(cx)?.into_iter().map(|(object, _)| object).collect(),
        false => vec![select::one(cx, "", &cx.words.join("/"))?.object],
    };
    let printer = Printer::new(cx)?;
    for object in objects {
        let mut service = create::typed(cx, "v1/Service", service(cx, &object)?)?;
        if !cx.is_client_only() && object.has("metadata.namespace") {
            service.set("metadata.namespace", object.namespace());
        }
        let service = create::send(cx, create::with_overrides(cx, service)?)?;
        printer.print_ordered(&service, "exposed", service.schema())?;
    }
    Ok(())
}

fn service(cx: &Context, object: &Tree) -> Result<Tree> {
    let own_selector = match object.kind() {
        "Pod" => object.field("metadata.labels"),
        "Service" | "ReplicationController" => object.field("spec.selector"),
        "Deployment" | "ReplicaSet" if object.has("spec.selector.matchExpressions") => &Tree::Null,
        "Deployment" | "ReplicaSet" => object.field("spec.selector.matchLabels"),
        other => bail!("cannot expose a {}", crate::discovery::qualify(other, object.group())),
    };
    let flag_or = |flag, own: &Tree| if cx.has(flag) { pairs(&cx.list(flag)) } else { Ok(own.clone()) };
    let selector = flag_or("selector", own_selector)?;
    ensure!(
        !selector.is_null(),
        "couldn't retrieve selectors via --selector flag or introspection: invalid {}: no selectors that a Service can use",
        object.kind().to_lowercase()
    );
    let mut spec = json!({"selector": selector, "ports": ports(cx, object)?, "externalIPs": cx.list("external-ip")});
    for (flag, field) in [
        ("type", "type"),
        ("cluster-ip", "clusterIP"),
        ("load-balancer-ip", "loadBalancerIP"),
        ("session-affinity", "sessionAffinity"),
    ] {
        spec[field] = cx.value(flag).into();
    }
    let metadata = json!({
        "name": or(cx.text("name"), object.name().get(..NAME_BYTES_MAX).unwrap_or(object.name())),
        "labels": flag_or("labels", object.field("metadata.labels"))?,
    });
    Ok(json!({"metadata": metadata, "spec": spec}))
}

fn ports(cx: &Context, object: &Tree) -> Result<Vec<Tree>> {
    let containers = object.field(pods::spec_path(object.kind()).unwrap_or("spec")).items("containers");
    let declared = containers.iter().flat_map(|container| container.items("ports")).chain(object.items("spec.ports"));
    let mut found: Vec<_> = declared
        .map(|port| (port.int("port").unwrap_or(port.number("containerPort")), port.text("protocol")))
        .collect();
    if let Some(wanted) = cx.int("port") {
        found.retain(|(port, _)| *port == wanted && !cx.has("protocol"));
        if found.is_empty() {
            found.push((wanted, ""));
        }
    }
    ensure!(
        !found.is_empty() || cx.text("cluster-ip") == "None",
        "couldn't find port via --port flag or introspection"
    );
    let ports = found.iter().enumerate().map(|(at, (port, protocol))| {
        let name = (found.len() > 1).then(|| format!("port-{}", at + 1));
        let target = cx.value("target-port").map_or(json!(port), int_or_string);
        json!({"name": name, "port": port, "targetPort": target, "protocol": or(cx.text("protocol"), or(protocol, "TCP"))})
    });
    Ok(ports.collect())
}
