//! `skiff logs`: searches the logs of all containers in the cluster.

use std::collections::BTreeMap;
use std::io::IsTerminal;

use super::api::collect;
use super::command::Program;
use super::output;
use super::prelude::*;
use skiff_object::log_search::{ALL_PODS, Line, Page};

pub static PROGRAM: Program = Program {
    name: "skiff",
    global_flags: super::verbs::GLOBAL_FLAGS,
    commands: &[&[Command {
        name: "logs",
        usage: "[TEXT...]",
        about: "Search the logs of running and deleted containers for lines with every TEXT, in any letter case",
        flags: &[ALL_NAMESPACES, SELECTOR, FLAGS],
        run,
    }]],
};

const FLAGS: &str = "
    --pod=PREFIX  Only pods whose name starts with this
    -c, --container=NAME  Only containers of this name
    --node=NAME  Only this node
    --since=DURATION  Only lines newer than this
    --since-time=RFC3339  Only lines from this time on
    --until-time=RFC3339  Only lines up to this time
    --tail=N  Number of newest lines, at most 100000 [default: 1000]
    -o, --output=FORMAT  wide (with node and stream), raw (only the text) or json (an object per line)";

/// Flags that are query parameters.
const PARAMETERS: [(&str, &str); 6] = [
    ("selector", "labelSelector"),
    ("pod", "pod"),
    ("container", "container"),
    ("node", "node"),
    ("since-time", "sinceTime"),
    ("until-time", "untilTime"),
];
const LINES_DEFAULT: i64 = 1_000;
const LINES_MAX: i64 = 100_000;
/// Pages arrive newest first and are held until they are printed. Each has up to 1 MiB.
const PAGES_MAX: usize = 128;
/// Exit code if a node could not be searched.
const INCOMPLETE: u8 = 3;

fn run(cx: &Context) -> Result<()> {
    cx.exclusive(&["since", "since-time"])?;
    let format = formatter(cx.text("output"))?;
    let mut left = cx.int("tail").unwrap_or(LINES_DEFAULT);
    ensure!((1..=LINES_MAX).contains(&left), "--tail must be between 1 and {LINES_MAX}");
    let (api, mut pages, mut failures, mut older) = (cx.api()?, Vec::new(), BTreeMap::new(), String::new());
    while pages.is_empty() || (left > 0 && !older.is_empty() && pages.len() < PAGES_MAX) {
        let request = request(cx)?.query("limit", &left.to_string()).query("continue", &older);
        let page: Page = serde_json::from_slice(&api.run(async { collect(api.open(&request).await?).await })?)?;
        left -= page.lines.len() as i64;
        older = page.older.map(String::from).unwrap_or_default();
        failures.extend(page.failures);
        pages.push(page.lines);
    }
    for lines in pages.iter().rev() {
        let text: String = lines.iter().map(|line| format(line) + "\n").collect();
        output::write(if std::io::stdout().is_terminal() { output::escape(&text) } else { text });
    }
    if pages.iter().all(Vec::is_empty) {
        eprintln!("No lines found.");
    } else if !older.is_empty() && (left > 0 || !cx.has("tail")) {
        eprintln!("There are older lines: use --tail or --until-time.");
    }
    for (node, why) in &failures {
        eprintln!("{}", output::escape(&format!("Warning: lines of node {node} are missing: {why}")));
    }
    if failures.is_empty() { Ok(()) } else { Err(Exit(INCOMPLETE).into()) }
}

fn request(cx: &Context) -> Result<Request> {
    let scope = match cx.list_namespace()? {
        "" => String::new(),
        namespace => format!("/namespaces/{}", super::api::escape(namespace)),
    };
    ensure!(!cx.text("since").starts_with('-'), "--since must not be negative");
    let since = cx.duration("since").map(|since| since.as_secs_f64().ceil().to_string()).unwrap_or_default();
    let request = Request::get(&format!("/api/v1{scope}/pods/{ALL_PODS}/log")).query("sinceSeconds", &since);
    let request = PARAMETERS.iter().fold(request, |request, (flag, name)| request.query(name, cx.text(flag)));
    Ok(cx.words.iter().fold(request, |request, text| request.query("text", text)))
}

fn formatter(name: &str) -> Result<fn(&Line) -> String> {
    Ok(match name {
        "" => {
            |Line { time, namespace, pod, container, text, .. }| format!("{time} {namespace}/{pod}/{container} {text}")
        }
        "wide" => |Line { time, node, namespace, pod, container, stream, text, .. }| {
            format!("{time} {node} {namespace}/{pod}/{container} {stream} {text}")
        },
        "raw" => |line| line.text.clone(),
        "json" => |line| serde_json::to_string(line).unwrap_or_default(),
        _ => bail!("unknown output format {name:?}: expected wide, raw or json"),
    })
}
