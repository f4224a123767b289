//! `kubectl cluster-info`.

use std::io::Write;
use std::path::Path;

use crate::api::{escape, next_chunk};
use crate::prelude::*;
use crate::print::{pretty_json, visible};
use skiff_object::codec::yaml::to_yaml;

pub const COMMANDS: &[Command] = &[
    Command {
        name: "cluster-info",
        usage: "",
        about: "Show the addresses of the control plane and cluster services",
        flags: &[],
        run,
    },
    Command {
        name: "cluster-info dump",
        usage: "",
        about: "Print nodes, workloads, events and logs",
        flags: &[DUMP, ALL_NAMESPACES],
        run: dump,
    },
];

const DUMP: &str = "
    -o, --output=json|yaml  Format of the objects
    --output-directory=DIR  Write files instead
    --namespaces=NAMES  Namespaces [default: kube-system and the current one]";

const DUMPED: [&str; 7] =
    ["events", "replication-controllers", "services", "daemonsets", "deployments", "replicasets", "pods"];

fn run(cx: &Context) -> Result<()> {
    let namespace = or(cx.text("namespace"), "kube-system");
    let services = select::search(cx, "services", namespace, "kubernetes.io/cluster-service=true", "")?;
    let server = cx.target()?.cluster.text("server");
    outln!("Kubernetes control plane is running at {server}");
    for service in services {
        let port = &service["spec"]["ports"][0];
        let scheme = if port["name"] == "https" || port["port"] == 443 { "https:" } else { "" };
        let name = format!("{scheme}{}:{}", service.name(), port.text("name"));
        let name = if scheme.is_empty() { name.trim_end_matches(':') } else { &name };
        let title = service["metadata"]["labels"]["kubernetes.io/name"].as_str().unwrap_or(service.name());
        outln!("{title} is running at {server}/api/v1/namespaces/{namespace}/services/{name}/proxy");
    }
    Ok(())
}

fn dump(cx: &Context) -> Result<()> {
    let mut namespaces: Vec<String> = match cx.list("namespaces") {
        _ if cx.on("all-namespaces") => {
            select::search(cx, "namespaces", "", "", "")?.iter().map(|it| it.name().into()).collect()
        }
        names if names.is_empty() => vec!["kube-system".into(), cx.namespace()?.into()],
        names => names.into_iter().map(String::from).collect(),
    };
    namespaces.dedup();
    dump_list(cx, "", "nodes")?;
    for namespace in &namespaces {
        DUMPED.iter().try_for_each(|name| dump_list(cx, namespace, name))?;
    }
    if let Some(dir) = directory(cx) {
        outln!("Cluster info dumped to {dir}");
    }
    Ok(())
}

fn dump_list(cx: &Context, namespace: &str, name: &str) -> Result<()> {
    let all = Item::reference(&cx.resource(&name.replace('-', ""))?, namespace, "");
    let (list, format) = (visible(cx, &cx.send(Request::get(&all.collection()))?), or(cx.text("output"), "json"));
    let text = if format == "json" { pretty_json(&list, list.schema()) } else { format!("---\n{}", to_yaml(&list)) };
    open(cx, &[namespace], &format!("{name}.{format}"))?.write_all(text.as_bytes())?;
    list.items("items").iter().filter(|_| name == "pods").try_for_each(|pod| dump_logs(cx, &all.with(pod.clone())))
}

fn dump_logs(cx: &Context, pod: &Item) -> Result<()> {
    let (api, mut out) = (cx.api()?, open(cx, &[pod.namespace(), pod.name()], "logs.txt")?);
    for name in pods::containers(pod).iter().map(|container| container.text("name")) {
        let title = format!("logs for container {name} of pod {}/{}", pod.namespace(), pod.name());
        writeln!(out, "==== START {title} ====")?;
        let copied = api.run(async {
            let mut body = api.open(&Request::get(&pod.path("log")).query("container", name)).await?.into_body();
            while let Some(chunk) = next_chunk(&mut body).await? {
                out.write_all(&chunk)?;
            }
            Ok(())
        });
        copied.or_else(|error| writeln!(out, "Request log error: {error:#}"))?;
        writeln!(out, "==== END {title} ====")?;
    }
    Ok(())
}

fn directory(cx: &Context) -> Option<&str> {
    cx.value("output-directory").filter(|dir| !matches!(*dir, "" | "-"))
}

fn open(cx: &Context, parents: &[&str], name: &str) -> Result<Box<dyn Write>> {
    let Some(dir) = directory(cx) else { return Ok(Box::new(std::io::stdout())) };
    let dir = parents.iter().fold(Path::new(dir).to_owned(), |dir, name| dir.join(escape(name.trim_matches('.'))));
    let file = std::fs::create_dir_all(&dir).and_then(|()| std::fs::File::create(dir.join(name)));
    Ok(Box::new(file.with_context(|| format!("cannot write to {}", dir.display()))?))
}
