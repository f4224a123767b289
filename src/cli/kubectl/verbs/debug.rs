//! `kubectl debug`: an ephemeral container, a changed copy of a pod, or a pod in a node's namespaces.

use super::{attach, create, delete, run};
use crate::prelude::*;
use crate::stream::INTERACTIVE;
use crate::write::PatchType;
use crate::{manifests, three_way};
use skiff_base::rand::{SystemRand, name_suffix};

pub const COMMANDS: &[Command] = &[Command {
    name: "debug",
    usage: "POD | node/NAME [-- COMMAND...]",
    about: "Start a debugging container in a pod or on a node",
    flags: &[run::CONTAINER, INTERACTIVE, FLAGS, COPY, pods::RUNNING_TIMEOUT, select::ONE_FILE],
    run,
}];

const FLAGS: &str = "
    -c, --container=NAME  Name of the debugging container
    --target=NAME  Container whose processes the ephemeral container sees
    --profile=general|baseline|restricted|netadmin|sysadmin|legacy  Privileges [default: general]
    --custom=FILE  Fields to merge into the container
    --arguments-only  Keep the image's entrypoint";
const COPY: &str = "
    --copy-to=NAME  Debug a copy of the pod
    --replace  Delete the original pod
    --same-node  Run the copy on the same node
    --set-image=CONTAINER=IMAGE  Images to change in the copy
    --share-processes  Share the process namespace in the copy [default: true]
    --keep-labels  Copy the labels
    --keep-annotations  Copy the annotations
    --keep-liveness  Copy the liveness probes
    --keep-readiness  Copy the readiness probes
    --keep-startup  Copy the startup probes
    --keep-init-containers  Copy the init containers [default: true]";

fn run(cx: &Context) -> Result<()> {
    cx.exclusive(&["target", "copy-to"])?;
    for flag in crate::args::flags(&[COPY]) {
        ensure!(cx.has("copy-to") || !cx.has(flag.name), "--{} may only be used with --copy-to", flag.name);
    }
    let item = select::pod_or_file(cx, "debug")?;
    let suffix = name_suffix(&*SystemRand::shared(), 5);
    let default_name = if item.kind() == "Node" { "debugger".into() } else { format!("debugger-{suffix}") };
    let name = or(cx.text("container"), &default_name);
    if item.kind() == "Pod" && cx.has("image") && !cx.has("container") && !cx.on("quiet") {
        eprintln!("Defaulting debug container name to {name}.");
    }
    let pod = match item.kind() {
        "Pod" if cx.has("copy-to") => copy(cx, &item, name)?,
        "Pod" => {
            let mut container = configure(cx, run::container(cx, name)?, false)?;
            container["targetContainerName"] = cx.text("target").into();
            let mut changed = item.object.clone();
            changed.push_at("spec.ephemeralContainers", container);
            let patch = three_way::patch(&item, &changed, &item)?;
            write::send(cx, PatchType::Strategic.request(&item.path("ephemeralcontainers"), &patch))?
        }
        "Node" => on_node(cx, item.name(), name, &suffix)?,
        other => bail!("{other:?} not supported by debug"),
    };
    warn_if_not_root(&pod, name);
    if attach::is_wanted(cx) {
        let name = pods::container(cx, &pod, name)?.show("name");
        attach::when_started(cx, &Item::of(cx, pod, "")?, &name)?;
    }
    Ok(())
}

/// Applies command, profile and `--custom`.
fn configure(cx: &Context, mut container: Tree, is_on_node: bool) -> Result<Tree> {
    if !cx.trailing.is_empty() {
        container.unset("args");
        container[if cx.on("arguments-only") { "args" } else { "command" }] = json!(cx.trailing);
    }
    let security = match or(cx.text("profile"), "general") {
        "general" if !is_on_node => r#"{"capabilities": {"add": ["SYS_PTRACE"]}}"#,
        "netadmin" => r#"{"capabilities": {"add": ["NET_ADMIN", "NET_RAW"]}}"#,
        "sysadmin" => r#"{"privileged": true}"#,
        "restricted" => {
            r#"{"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
            "runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}}"#
        }
        _ => "{}",
    };
    container =
        PatchType::Merge.apply_locally(&container, &json!({"securityContext": manifests::parse_one(security)?}))?;
    match cx.value("custom") {
        Some(file) => PatchType::Merge.apply_locally(&container, &manifests::parse_one(&manifests::read_text(file)?)?),
        None => Ok(container),
    }
}

fn copy(cx: &Context, original: &Item, name: &str) -> Result<Tree> {
    let mut copy = Item::reference(&original.resource, original.namespace(), cx.text("copy-to"));
    let is_legacy = cx.text("profile") == "legacy";
    let is_kept = |field: &&str| if is_legacy { *field == "annotations" } else { cx.on(&format!("keep-{field}")) };
    for field in ["labels", "annotations"].into_iter().filter(is_kept) {
        copy.object["metadata"][field] = original["metadata"][field].clone();
    }
    let spec = copy.object.set("spec", original["spec"].clone());
    spec["shareProcessNamespace"] = (!cx.off("share-processes")).into();
    for (field, is_kept) in [
        ("ephemeralContainers", false),
        ("nodeName", cx.on("same-node")),
        ("initContainers", !cx.off("keep-init-containers") || is_legacy),
    ] {
        if !is_kept {
            spec.unset(field);
        }
    }
    if spec.find("containers", "name", name).is_null() && (cx.has("image") || !cx.has("set-image")) {
        spec.push_at("containers", run::container(cx, name)?);
    } else {
        ensure!(!cx.has("env") && !cx.has("image-pull-policy"), "--env and --image-pull-policy need a new container");
    }
    let images = create::pairs(&cx.list("set-image"))?;
    for container in spec.items_mut("containers") {
        for probe in
            ["liveness", "readiness", "startup"].iter().filter(|probe| !is_legacy && !cx.on(&format!("keep-{probe}")))
        {
            container.unset(&format!("{probe}Probe"));
        }
        if let Some(image) = images.get(container.text("name")).or(images.get("*")) {
            container["image"] = image.clone();
        }
        if container["name"] == name {
            container["image"] = or(cx.text("image"), container.text("image")).into();
            ["stdin", "tty"].iter().for_each(|flag| container[flag] = cx.on(flag).into());
            *container = configure(cx, container.take(), false)?;
        }
    }
    let created = write::create(cx, &copy)?;
    if cx.on("replace") {
        delete::delete(cx, original)?;
    }
    Ok(created)
}

fn on_node(cx: &Context, node: &str, name: &str, suffix: &str) -> Result<Tree> {
    ensure!(!cx.has("copy-to") && !cx.has("target"), "--copy-to and --target cannot be used with a node");
    let profile = or(cx.text("profile"), "general");
    let mut container = configure(cx, run::container(cx, name)?, true)?;
    let mut pod = Item::reference(&cx.resource("pods")?, cx.namespace()?, &format!("node-debugger-{node}-{suffix}"));
    pod.object.set("metadata.labels", json!({"app.kubernetes.io/managed-by": "kubectl-debug"}));
    let spec = pod
        .object
        .set("spec", json!({"nodeName": node, "restartPolicy": "Never", "tolerations": [{"operator": "Exists"}]}));
    for field in ["hostNetwork", "hostPID", "hostIPC"] {
        spec[field] = matches!(profile, "general" | "netadmin" | "sysadmin" | "legacy").into();
    }
    if matches!(profile, "general" | "sysadmin" | "legacy") {
        spec.push_at("volumes", json!({"name": "host-root", "hostPath": {"path": "/"}}));
        container.push_at("volumeMounts", json!({"name": "host-root", "mountPath": "/host"}));
    }
    spec.push_at("containers", container);
    if !cx.on("quiet") {
        outln!("Creating debugging pod {} with container {name} on node {node}.", pod.name());
    }
    write::create(cx, &pod)
}

fn warn_if_not_root(pod: &Tree, name: &str) {
    let Some(container) = pods::containers(pod).into_iter().find(|container| container["name"] == name) else { return };
    let security = &container["securityContext"];
    if pod.number("spec.securityContext.runAsUser") != 0
        && security.int("runAsUser") != Some(0)
        && (security.is("privileged") || security.has("capabilities.add"))
    {
        eprintln!(
            "Warning: Non-root user is configured for the entire target Pod, and some capabilities granted by debug \
             profile may not work. Please consider using \"--custom\" with a custom profile that specifies \
             \"securityContext.runAsUser: 0\"."
        );
    }
}
