//! `kubectl exec`.

use crate::prelude::*;
use crate::stream::{INTERACTIVE, Session};

pub const COMMANDS: &[Command] = &[Command {
    name: "exec",
    usage: "POD | TYPE/NAME -- COMMAND [ARG...]",
    about: "Run a command in a container",
    flags: &[pods::CONTAINER, INTERACTIVE, pods::RUNNING_TIMEOUT, select::ONE_FILE],
    run,
}];

fn run(cx: &Context) -> Result<()> {
    ensure!(cx.words.len() < 2, "exec [POD] [COMMAND] is not supported anymore. Use exec [POD] -- [COMMAND] instead");
    ensure!(!cx.trailing.is_empty(), "you must specify at least one command for the container");
    let pods = pods::of(cx, &select::pod_or_file(cx, "exec into")?)?;
    exec(cx, &pods[0], &cx.trailing, Session::standard(cx.on("stdin"), cx.on("tty")))
}

pub fn exec(cx: &Context, pod: &Item, command: &[String], session: Session) -> Result<()> {
    ensure!(
        !pods::is_finished(pod),
        "cannot exec into a container in a completed pod; current phase is {}",
        pod.text("status.phase")
    );
    session.in_container(cx, pod, pods::container(cx, pod, cx.text("container"))?.text("name"), command)
}
