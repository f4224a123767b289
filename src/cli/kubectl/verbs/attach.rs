//! `kubectl attach`, which `run` and `debug` also use.

use crate::prelude::*;
use crate::stream::{INTERACTIVE, Session};

pub const COMMANDS: &[Command] = &[Command {
    name: "attach",
    usage: "POD | TYPE/NAME",
    about: "Connect to the main process of a container",
    flags: &[pods::CONTAINER, INTERACTIVE, pods::RUNNING_TIMEOUT],
    run,
}];

fn run(cx: &Context) -> Result<()> {
    let pod = pods::named(cx, &cx.words.join("/"))?;
    ensure!(
        !pods::is_finished(&pod),
        "cannot attach a container in a completed pod; current phase is {}",
        pod.text("status.phase")
    );
    attach(cx, &pod, cx.text("container"))
}

/// Whether `run` or `debug` attaches to the container that it starts.
pub fn is_wanted(cx: &Context) -> bool {
    cx.on("attach") || cx.on("stdin") && !cx.off("attach")
}

/// Waits for a new container and attaches to it. If it has ended already, prints its log.
pub fn when_started(cx: &Context, pod: &Item, container: &str) -> Result<()> {
    let mut state = Tree::Null;
    let started = watch::until(cx, watch::by_name(pod), pods::running_deadline(cx), &mut |pod| {
        ensure!(!pod.is_null(), "the pod was deleted");
        state = pods::status(pod, container)["state"].clone();
        Ok(state.has("running") || state.has("terminated") || pods::is_finished(pod))
    });
    let pod = pod.with(started.with_context(|| {
        format!("container {container} did not start ({})", or(state.text("waiting.reason"), "Pending"))
    })?);
    let log = Request::get(&pod.path("log")).query("container", container);
    // Without input, the log is better than a session: nothing is lost while it connects.
    if state.has("running") && cx.on("stdin") {
        if let Err(error) = cx.api()?.print(&log) {
            eprintln!("warning: cannot read the earlier output: {error:#}");
        }
        let Err(error) = attach(cx, &pod, container) else { return Ok(()) };
        eprintln!("warning: couldn't attach to pod/{}, falling back to streaming logs: {error:#}", pod.name());
    }
    cx.api()?.print(&log.query("follow", "true"))
}

fn attach(cx: &Context, pod: &Item, name: &str) -> Result<()> {
    let container = pods::container(cx, pod, name)?;
    if cx.on("tty") && !container.is("tty") {
        eprintln!("Unable to use a TTY - container {} did not allocate one", container.text("name"));
    }
    if !cx.on("quiet") {
        eprintln!("If you don't see a command prompt, try pressing enter.");
    }
    Session::standard(cx.on("stdin"), container.is("tty")).in_container(cx, pod, container.text("name"), &[])
}
