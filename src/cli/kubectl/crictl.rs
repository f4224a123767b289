//! `skiff crictl`: containers, pods and images of this node, through CRI. It works while the API server is down.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use k8s_cri::v1::{AuthConfig, ImageSpec};

use super::command::Program;
use super::fields::{now, sort};
use super::prelude::*;
use super::print::columns;
use super::{ctr, output};
use skiff_cri::client::Cri;
use skiff_cri::logs::read;
use skiff_object::regexp::Regexp;
use skiff_object::{StringMap, Timestamp};

macro_rules! command {
    ($name:literal, $usage:literal, $about:literal, $flags:expr, $run:expr) => {
        Command {
            name: $name,
            usage: $usage,
            about: $about,
            flags: &$flags,
            run: |cx| {
                let (runtime, cri) = connect(cx)?;
                runtime.block_on(futures_util::FutureExt::boxed_local($run(cx, &cri)))
            },
        }
    };
}

pub static CRICTL: Program = Program {
    name: "crictl",
    global_flags: "-r, --runtime-endpoint=SOCKET  CRI socket [default: $CONTAINER_RUNTIME_ENDPOINT, or skiff's]",
    commands: &[&[
        command!("ps", "", "List containers", [LIST, FILTERS, PS], containers),
        command!("pods", "", "List pod sandboxes", [LIST, FILTERS], sandboxes),
        command!("images|image|img", "", "List images", [LIST], images),
        command!("inspect", "CONTAINER", "Print the status of a container", [], inspect),
        command!("logs", "CONTAINER", "Print the log of a container", [LOGS], logs),
        command!("exec", "CONTAINER COMMAND [ARG...]", "Run a command and print its output", [TIMEOUT], exec),
        command!("pull", "IMAGE", "Pull an image", ["--creds=USER:PASSWORD  Registry credentials"], pull),
        command!("rmi", "IMAGE...", "Remove images", ["--prune  Remove all unused images"], remove_images),
        command!("stop", "CONTAINER...", "Stop containers", [TIMEOUT], stop_or_remove),
        command!("rm", "CONTAINER...", "Remove containers", [FORCE], stop_or_remove),
        command!("stopp", "POD...", "Stop pod sandboxes", [], stop_or_remove),
        command!("rmp", "POD...", "Remove pod sandboxes", [FORCE], stop_or_remove),
        command!("version", "", "Show the runtime's version", [], version),
    ]],
};

const LIST: &str = "
    -q, --quiet  Print only IDs
    --no-trunc  Print whole IDs";
const FILTERS: &str = "
    --name=REGEXP  Only matching names
    --namespace=REGEXP  Only matching namespaces
    -s, --state=STATE  Only this state
    --label=KEY=VALUE  Only with this label; repeatable";
const PS: &str = "
    -a, --all  Also containers that are not running
    -p, --pod=ID  Only containers of this sandbox";
const LOGS: &str = "
    -f, --follow  Keep printing new lines
    --tail=N  Number of last lines
    -t, --timestamps  Prefix lines with their time";
const TIMEOUT: &str = "--timeout=N  Seconds until the process is killed";
const FORCE: &str = "-f, --force  Also if it is running";

/// By their numbers in CRI.
const CONTAINER_STATES: [&str; 3] = ["Created", "Running", "Exited"];
const RUNNING: i32 = 1;
const SANDBOX_READY: i32 = 0;
const SHORT_ID_LEN: usize = 13;
const EXEC_TIMEOUT_SECS: u64 = 24 * 3600;

fn connect(cx: &Context) -> Result<(tokio::runtime::Runtime, Cri)> {
    let given = cx.value("runtime-endpoint").map(String::from).or(std::env::var("CONTAINER_RUNTIME_ENDPOINT").ok());
    let socket = given.map_or_else(ctr::socket, |endpoint| endpoint.trim_start_matches("unix://").into());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let cri = runtime.block_on(Cri::connect(socket))?;
    Ok((runtime, cri))
}

fn state(number: i32) -> &'static str {
    CONTAINER_STATES.get(number as usize).unwrap_or(&"Unknown")
}

fn time(nanos: i64) -> Timestamp {
    Timestamp::from_nanos(nanos.into())
}

fn short<'a>(cx: &Context, id: &'a str) -> &'a str {
    id.trim_start_matches("sha256:").get(..SHORT_ID_LEN).filter(|_| !cx.on("no-trunc")).unwrap_or(id)
}

/// The cells that containers and sandboxes share.
fn row(id: &str, created: i64, state: &str, labels: &HashMap<String, String>) -> Tree {
    json!({
        "id": id,
        "order": format!("{:020}", i64::MAX.saturating_sub(created)),
        "labels": labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>(),
        "CREATED": skiff_object::time::human_duration(now().secs_since(time(created))) + " ago",
        "STATE": state,
        "POD": labels.get("io.kubernetes.pod.name"),
        "NAMESPACE": labels.get("io.kubernetes.pod.namespace"),
    })
}

fn print(cx: &Context, headers: &str, mut rows: Vec<Tree>) -> Result<()> {
    for flag in ["name", "namespace"] {
        let pattern = Regexp::new(cx.text(flag)).map_err(|error| anyhow!("--{flag}: {error}"))?;
        rows.retain(|row| pattern.is_match(row.text(&flag.to_uppercase())));
    }
    rows.retain(|row| cx.value("state").is_none_or(|state| state.eq_ignore_ascii_case(row.text("STATE"))));
    rows.retain(|row| cx.all("label").into_iter().all(|label| row.items("labels").contains(&label.into())));
    sort(&mut rows, &|a, b| a.text("order").cmp(b.text("order")));
    let (fields, mut text) = if cx.on("quiet") { ("id", String::new()) } else { (headers, format!("{headers}\n")) };
    for row in rows {
        text += &(fields.split('\t').map(|field| row.show(field)).collect::<Vec<_>>().join("\t") + "\n");
    }
    columns::print(&text);
    Ok(())
}

async fn containers(cx: &Context, cri: &Cri) -> Result<()> {
    let mut all = cri.containers(&StringMap::default()).await?;
    all.retain(|it| {
        (it.state == RUNNING || cx.on("all") || cx.has("state")) && it.pod_sandbox_id.starts_with(cx.text("pod"))
    });
    let rows = all.into_iter().map(|it| {
        let (mut row, metadata) =
            (row(&it.id, it.created_at, state(it.state), &it.labels), it.metadata.unwrap_or_default());
        for (header, id) in [
            ("CONTAINER", it.id.as_str()),
            ("IMAGE", it.image_ref.rsplit('@').next().unwrap_or_default()),
            ("POD ID", &it.pod_sandbox_id),
        ] {
            row[header] = short(cx, id).into();
        }
        row["NAME"] = metadata.name.into();
        row["ATTEMPT"] = metadata.attempt.into();
        row
    });
    print(cx, "CONTAINER\tIMAGE\tCREATED\tSTATE\tNAME\tATTEMPT\tPOD ID\tPOD\tNAMESPACE", rows.collect())
}

async fn sandboxes(cx: &Context, cri: &Cri) -> Result<()> {
    let rows = cri.sandboxes(&StringMap::default()).await?.into_iter().map(|it| {
        let mut row =
            row(&it.id, it.created_at, if it.state == SANDBOX_READY { "Ready" } else { "NotReady" }, &it.labels);
        let metadata = it.metadata.unwrap_or_default();
        row["POD ID"] = short(cx, &it.id).into();
        row["NAME"] = metadata.name.into();
        row["ATTEMPT"] = metadata.attempt.into();
        row["RUNTIME"] = or(&it.runtime_handler, "(default)").into();
        row
    });
    print(cx, "POD ID\tCREATED\tSTATE\tNAME\tNAMESPACE\tATTEMPT\tRUNTIME", rows.collect())
}

async fn images(cx: &Context, cri: &Cri) -> Result<()> {
    let mut rows = Vec::new();
    for mut image in cri.images().await? {
        if image.repo_tags.is_empty() || cx.on("quiet") {
            image.repo_tags = vec!["<none>:<none>".into()];
        }
        let (id, size) = (short(cx, &image.id), format!("{:.1}MB", image.size as f64 / 1e6));
        for (name, tag) in image.repo_tags.iter().filter_map(|tag| tag.rsplit_once(':')) {
            rows.push(json!({"id": image.id, "order": name, "IMAGE": name, "TAG": tag, "IMAGE ID": id, "SIZE": size}));
        }
    }
    print(cx, "IMAGE\tTAG\tIMAGE ID\tSIZE", rows)
}

async fn inspect(cx: &Context, cri: &Cri) -> Result<()> {
    let it = cri.container(cx.name()?).await?.context("no such container")?;
    let metadata = it.metadata.unwrap_or_default();
    let mut status = json!({
        "id": it.id, "metadata": {"name": metadata.name, "attempt": metadata.attempt},
        "state": format!("CONTAINER_{}", state(it.state).to_uppercase()),
        "createdAt": time(it.created_at), "startedAt": time(it.started_at), "finishedAt": time(it.finished_at),
        "exitCode": it.exit_code, "reason": it.reason, "message": it.message, "logPath": it.log_path,
        "image": {"image": it.image.unwrap_or_default().image}, "imageRef": it.image_ref,
    });
    status["labels"] = it.labels.into_iter().collect();
    status["annotations"] = it.annotations.into_iter().collect();
    for it in it.mounts {
        status.push_at(
            "mounts",
            json!({"containerPath": it.container_path, "hostPath": it.host_path, "readonly": it.readonly}),
        );
    }
    outln!("{:#}", json!({"status": status}));
    Ok(())
}

async fn logs(cx: &Context, cri: &Cri) -> Result<()> {
    let container = cri.container(cx.name()?).await?.context("no such container")?;
    let options = read::Options {
        follow: cx.on("follow"),
        tail_lines: cx.text("tail").parse().ok(),
        timestamps: cx.on("timestamps"),
        ..Default::default()
    };
    let ((sender, mut chunks), is_running) = (tokio::sync::mpsc::channel(1), AtomicBool::new(true));
    let reading = read::send(container.log_path.into(), options, || is_running.load(Ordering::Relaxed), sender);
    let printing = async {
        loop {
            match tokio::time::timeout(Duration::from_secs(1), chunks.recv()).await {
                Ok(Some(chunk)) => output::write(chunk?),
                Ok(None) => return Ok(()),
                Err(_) => is_running.store(
                    matches!(cri.container(&container.id).await, Ok(Some(it)) if it.state == RUNNING),
                    Ordering::Relaxed,
                ),
            }
        }
    };
    tokio::try_join!(reading, printing).map(drop).context("cannot read the log")
}

async fn exec(cx: &Context, cri: &Cri) -> Result<()> {
    ensure!(cx.words.len() > 1, "a container and a command are required");
    let secs = cx
        .text("timeout")
        .parse()
        .ok()
        .filter(|secs| (1..EXEC_TIMEOUT_SECS).contains(secs))
        .unwrap_or(EXEC_TIMEOUT_SECS);
    let response = cri.exec_sync(&cx.words[0], &cx.words[1..], Duration::from_secs(secs)).await?;
    output::write(response.stdout);
    eprint!("{}", String::from_utf8_lossy(&response.stderr));
    ensure!(response.exit_code == 0, "command terminated with exit code {}", response.exit_code);
    Ok(())
}

async fn pull(cx: &Context, cri: &Cri) -> Result<()> {
    let credentials =
        cx.value("creds").map(|text| text.split_once(':').context("--creds must be USER:PASSWORD")).transpose()?;
    let auth = credentials.map(|(user, password)| AuthConfig {
        username: user.into(),
        password: password.into(),
        ..Default::default()
    });
    let image = cri.pull(cx.name()?, auth, None).await?;
    outln!("Image is up to date for {image}");
    Ok(())
}

async fn remove_images(cx: &Context, cri: &Cri) -> Result<()> {
    ensure!(cx.on("prune") == cx.words.is_empty(), "give either images or --prune");
    let mut images = Vec::new();
    if cx.on("prune") {
        let containers = cri.containers(&StringMap::default()).await?;
        images = cri.images().await?;
        // Older runtimes do not pin the pause image, and skiff's cannot be pulled again.
        images.retain(|image| !image.pinned && !image.repo_tags.iter().any(|tag| tag.contains("/pause:")));
        images.retain(|image| {
            !containers.iter().any(|it| it.image_ref == image.id || image.repo_digests.contains(&it.image_ref))
        });
    }
    for name in &cx.words {
        images.push(cri.image(name).await?.ok_or_else(|| anyhow!("no such image {name}"))?);
    }
    for image in images {
        cri.remove_image(ImageSpec { image: image.id.clone(), ..Default::default() }).await?;
        outln!("Deleted: {}", or(&image.repo_tags.join("\nDeleted: "), &image.id));
    }
    Ok(())
}

async fn stop_or_remove(cx: &Context, cri: &Cri) -> Result<()> {
    ensure!(!cx.words.is_empty(), "an ID is required");
    let verb = cx.command.name;
    for id in &cx.words {
        let is_running = match verb {
            "stop" | "rm" => cri.container(id).await?.map(|it| it.state == RUNNING),
            _ => cri.sandbox(id).await?.map(|it| it.state == SANDBOX_READY),
        };
        let is_running = is_running.ok_or_else(|| anyhow!("{id} not found"))?;
        match verb {
            "stop" => cri.stop_container(id, cx.int("timeout").unwrap_or(0)).await.map(|()| outln!("{id}")),
            "stopp" => cri.stop_sandbox(id).await.map(|()| outln!("Stopped sandbox {id}")),
            _ if is_running && !cx.on("force") => bail!("{id} is running: stop it first, or use --force"),
            "rm" => cri.remove_container(id).await.map(|()| outln!("{id}")),
            _ => cri.remove_sandbox(id).await.map(|()| outln!("Removed sandbox {id}")),
        }?;
    }
    Ok(())
}

async fn version(_: &Context, cri: &Cri) -> Result<()> {
    let it = cri.version("v1").await?;
    outln!("Version:  {}\nRuntimeName:  {}", it.version, it.runtime_name);
    outln!("RuntimeVersion:  {}\nRuntimeApiVersion:  {}", it.runtime_version, it.runtime_api_version);
    Ok(())
}
