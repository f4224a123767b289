//! `kubectl run`.

use super::create::{self, pairs};
use super::{attach, delete};
use crate::prelude::*;
use crate::stream::INTERACTIVE;
use skiff_object::names::is_image_name;

pub const COMMANDS: &[Command] = &[Command {
    name: "run",
    usage: "NAME [-- ARG...]",
    about: "Run an image in a new pod",
    flags: &[
        CONTAINER,
        FLAGS,
        INTERACTIVE,
        create::OVERRIDES,
        pods::RUNNING_TIMEOUT,
        delete::OPTIONS,
        DRY_RUN,
        OUTPUT,
        write::RECORD,
        write::MANAGER,
        write::SAVE_CONFIG,
    ],
    run,
}];

pub const CONTAINER: &str = "
    --image=IMAGE  Image to run
    --image-pull-policy=Always|IfNotPresent|Never  When to pull the image
    --env=NAME=VALUE  Environment variable; repeatable
    --attach  Attach to the container [default: true with --stdin]";
const FLAGS: &str = "
    --command  The arguments replace the image's entrypoint
    --restart=Always|OnFailure|Never  Restart policy [default: Always]
    --rm  Delete the pod when the attached session ends
    -l, --labels=KEY=VALUE,...  Labels [default: run=NAME]
    --annotations=KEY=VALUE  Annotation; repeatable
    --port=N  Container port
    --expose  Also create a Service for --port
    --privileged  Run a privileged container
    --leave-stdin-open  Keep standard input open after the first session";

fn run(cx: &Context) -> Result<()> {
    let (name, args) = cx.words.split_first().context("NAME is required for run")?;
    let attaches = attach::is_wanted(cx);
    ensure!(attaches || !cx.on("rm"), "--rm should only be used for attached containers");
    ensure!(!attaches || cx.dry_run == DryRun::None, "--dry-run can't be used with attached containers");
    ensure!(!cx.on("expose") || cx.has("port"), "--port must be set when exposing a service");
    let labels = if cx.has("labels") { pairs(&cx.list("labels"))? } else { json!({"run": name}) };
    let mut container = container(cx, name)?;
    container[if cx.on("command") { "command" } else { "args" }] = [args, &cx.trailing].concat().into();
    container["stdinOnce"] = (cx.on("stdin") && !cx.on("leave-stdin-open")).into();
    container["ports"] = cx.int("port").map(|port| json!([{"containerPort": port}])).into();
    container["securityContext"] = cx.on("privileged").then(|| json!({"privileged": true})).into();
    let metadata = json!({"name": name, "labels": labels, "annotations": pairs(&cx.all("annotations"))?});
    let spec = json!({
        "containers": [container],
        "dnsPolicy": "ClusterFirst",
        "restartPolicy": or(cx.text("restart"), "Always"),
    });
    let printer = Printer::new(cx)?;
    let pod = create::with_overrides(cx, create::typed(cx, "v1/Pod", json!({"metadata": metadata, "spec": spec}))?)?;
    let pod = create::send(cx, pod)?;
    let mut created = vec![pod.clone()];
    if cx.on("expose") {
        let spec = json!({
            "selector": labels,
            "ports": [{"port": cx.int("port"), "targetPort": cx.int("port"), "protocol": "TCP"}],
        });
        created.insert(
            0,
            create::send(cx, create::typed(cx, "v1/Service", json!({"metadata": {"name": name}, "spec": spec}))?)?,
        );
    }
    if !attaches {
        return created.iter().try_for_each(|object| printer.print_ordered(object, "created", object.schema()));
    }
    let result = session(cx, &Item::of(cx, pod, "")?);
    for object in created.into_iter().filter(|_| cx.on("rm")) {
        let item = delete::delete(cx, &Item::of(cx, object, "")?)?;
        if !cx.on("quiet") {
            delete::print_deleted(cx, &item);
        }
        if !cx.off("wait") {
            watch::until_deleted(cx, &item, watch::deadline(cx))?;
        }
    }
    result
}

/// A container from the flags in [`CONTAINER`] and [`INTERACTIVE`].
pub fn container(cx: &Context, name: &str) -> Result<Tree> {
    ensure!(cx.on("stdin") || !cx.on("tty"), "-i/--stdin is required for containers with -t/--tty=true");
    let image = cx.required("image")?;
    ensure!(
        is_image_name(image.split('@').next().unwrap_or(image)),
        "Invalid image name {image:?}: invalid reference format"
    );
    let mut container = json!({"name": name, "image": image, "stdin": cx.on("stdin"), "tty": cx.on("tty")});
    if let Some(policy) = cx.value("image-pull-policy") {
        container["imagePullPolicy"] = policy.into();
    }
    for variable in cx.all("env") {
        let (name, value) = create::pair(variable)?;
        container.push_at("env", json!({"name": name, "value": value}));
    }
    Ok(container)
}

/// Attaches, and ends with the container's exit code unless it is always restarted.
fn session(cx: &Context, pod: &Item) -> Result<()> {
    let container = pod["spec"]["containers"][0].text("name");
    attach::when_started(cx, pod, container)?;
    if pod.text("spec.restartPolicy") == "Always" || cx.on("leave-stdin-open") {
        return Ok(());
    }
    let ended = watch::until(cx, watch::by_name(pod), pods::running_deadline(cx), &mut |pod| {
        Ok(pod.is_null() || pods::is_finished(pod))
    })?;
    if ended.text("status.phase") == "Succeeded" {
        return Ok(());
    }
    let state = pods::status(&ended, container).field("state.terminated");
    eprintln!("pod {}/{} terminated ({})", pod.namespace(), pod.name(), or(state.text("reason"), "Unknown"));
    bail!(Exit(state.number("exitCode").clamp(1, 255) as u8))
}
