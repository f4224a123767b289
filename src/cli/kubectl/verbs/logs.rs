//! `kubectl logs`.

use futures_util::future::try_join_all;

use crate::api::next_chunk;
use crate::output;
use crate::prelude::*;

pub const COMMANDS: &[Command] = &[Command {
    name: "logs",
    usage: "POD | TYPE/NAME [CONTAINER]",
    about: "Print the logs of containers",
    flags: &[FLAGS, SELECTOR, pods::CONTAINER, pods::RUNNING_TIMEOUT],
    run,
}];

const FLAGS: &str = "
    -f, --follow  Keep printing new lines
    -p, --previous  Logs of the container before its last restart
    --tail=N  Number of last lines [default: all; 10 with --selector]
    --since=DURATION  Only lines newer than this
    --since-time=TIME  Only lines after this RFC 3339 time
    --limit-bytes=N  Maximum bytes per container
    --timestamps  Prefix lines with their time
    --prefix  Prefix lines with pod and container
    --all-containers  All containers of each pod
    --all-pods  All pods of the workload; implies --prefix
    --ignore-errors  Continue if a log cannot be read
    --max-log-requests=N  Maximum logs to follow at once [default: 5]
    --insecure-skip-tls-verify-backend  The server accepts any kubelet certificate";

/// Flags that are query parameters.
const PARAMETERS: [(&str, &str); 5] = [
    ("follow", "follow"),
    ("previous", "previous"),
    ("timestamps", "timestamps"),
    ("since-time", "sinceTime"),
    ("insecure-skip-tls-verify-backend", "insecureSkipTLSVerifyBackend"),
];
/// A longer line is printed in parts, so other containers' lines can come between them.
const LINE_BYTES_MAX: usize = 1 << 20;

fn run(cx: &Context) -> Result<()> {
    cx.exclusive(&["since", "since-time"])?;
    cx.exclusive(&["all-containers", "container"])?;
    let (pods, mut logs) = (selected_pods(cx)?, Vec::new());
    let name = cx.words.get(1).map_or(cx.text("container"), String::as_str);
    for pod in &pods {
        let containers =
            if cx.on("all-containers") { pods::containers(pod) } else { vec![pods::container(cx, pod, name)?] };
        logs.extend(containers.into_iter().map(|container| async move {
            match print(cx, pod, container.text("name")).await {
                Err(error) if cx.on("ignore-errors") => outln!("error: {error:#}"),
                other => other?,
            }
            Ok(())
        }));
    }
    let (api, limit) = (cx.api()?, cx.int("max-log-requests").unwrap_or(5));
    if !cx.on("follow") {
        return logs.into_iter().try_for_each(|log| api.run(log));
    }
    ensure!(
        logs.len() as i64 <= limit,
        "cannot follow {} logs at once: raise --max-log-requests, which is {limit}",
        logs.len()
    );
    api.run(try_join_all(logs)).map(drop)
}

fn selected_pods(cx: &Context) -> Result<Vec<Item>> {
    if cx.has("selector") {
        ensure!(cx.words.is_empty(), "only a selector (-l) or a POD name is allowed");
        let pods = select::objects(cx, &["pods".into()])?;
        if pods.is_empty() {
            cx.print_nothing_found(true)?;
        }
        return Ok(pods);
    }
    ensure!(matches!(cx.words.len(), 1 | 2), "expected POD or TYPE/NAME, and optionally a container");
    let namespace = cx.namespace()?;
    let item = select::one(cx, "pods", &cx.words[0]).map_err(|error| match status_code(&error) {
        404 => anyhow!("error from server (NotFound): {error} in namespace {namespace:?}"),
        _ => error,
    })?;
    let mut pods = pods::of(cx, &item)?;
    if pods.len() > 1 && !cx.on("all-pods") {
        eprintln!("Found {} pods, using pod/{}", pods.len(), pods[0].name());
        pods.truncate(1);
    }
    Ok(pods)
}

async fn print(cx: &Context, pod: &Item, container: &str) -> Result<()> {
    let mut request = Request::get(&pod.path("log")).query("container", container);
    for (flag, parameter) in PARAMETERS {
        request = request.query(parameter, cx.text(flag));
    }
    let numbers = [
        ("tailLines", cx.int("tail").or(cx.has("selector").then_some(10)).filter(|lines| *lines != -1)),
        ("limitBytes", cx.int("limit-bytes").filter(|bytes| *bytes != 0)),
        ("sinceSeconds", cx.duration("since").map(|since| since.as_secs_f64().ceil() as i64).filter(|secs| *secs != 0)),
    ];
    for (parameter, number) in numbers {
        request = request.query(parameter, &number.map(|number| number.to_string()).unwrap_or_default());
    }
    let prefix =
        if cx.on("prefix") || cx.on("all-pods") { format!("[pod/{}/{container}] ", pod.name()) } else { String::new() };
    let mut body = cx.api()?.open(&request).await?.into_body();
    let (mut pending, mut is_line_start) = (Vec::new(), true);
    while let Some(chunk) = next_chunk(&mut body).await? {
        let mut complete = 0;
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            if is_line_start {
                pending.extend(prefix.bytes());
            }
            pending.extend(part);
            is_line_start = part.ends_with(b"\n");
            if is_line_start || pending.len() > LINE_BYTES_MAX {
                complete = pending.len();
            }
        }
        output::write(pending.drain(..complete));
    }
    output::write(pending);
    Ok(())
}
