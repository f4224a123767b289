//! `skiff status --bundle`: an archive for a bug report.
//!
//! It is made from a list of what may go in. It has no file of the data directory but containerd's log, no configuration
//! file, and of objects only tables: specs and annotations may hold passwords. All of it is redacted besides.

use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::Method;
use serde_json::Value;

use super::ask::{Subject, in_time};
use super::process::Process;
use super::redact::redact;
use super::report::Report;
use super::{quotations, text};
use skiff_admin as admin;
use skiff_cri::paths::Paths;
use skiff_security::join::JoinToken;

const LOG_BYTES_MAX: u64 = 2 << 20;
const JOURNAL_LINES_MAX: &str = "10000";
const OBJECTS_MAX: usize = 2_000;
const SYSTEM_FILES: [&str; 5] = ["/etc/os-release", "/proc/version", "/proc/loadavg", "/proc/meminfo", "/proc/cgroups"];
/// Files in the data directory whose content is removed wherever it appears.
const SECRET_FILES: [&str; 3] = ["server/token", "server/agent-token", "agent/node-password"];

/// A list of objects, with the fields that are taken from each.
struct Listing {
    file: &'static str,
    /// Ends where another parameter can follow.
    path: &'static str,
    fields: &'static [&'static str],
}

const LISTINGS: [Listing; 3] = [
    Listing {
        file: "nodes.jsonl",
        path: "/api/v1/nodes?",
        fields: &["/metadata/name", "/spec/taints", "/status/allocatable", "/status/conditions", "/status/nodeInfo"],
    },
    Listing {
        file: "pods.jsonl",
        path: "/api/v1/pods?",
        fields: &["/metadata/namespace", "/metadata/name", "/spec/nodeName", "/status/phase", "/status/reason"],
    },
    // Without their messages, which have the output of probes and hooks.
    Listing {
        file: "warnings.jsonl",
        path: "/api/v1/events?fieldSelector=type%3DWarning&",
        fields: &["/lastTimestamp", "/count", "/reason", "/involvedObject"],
    },
];

/// Returns the path of the archive. A part that cannot be had is replaced by the reason.
pub async fn write(path: Option<PathBuf>, subject: &Subject, report: &Report) -> Result<PathBuf> {
    let name = format!("skiff-status-{}", report.time.to_string().replace([':', '-'], ""));
    let path = path.unwrap_or_else(|| format!("{name}.tar.gz").into());

    let mut parts = vec![("status.txt", Ok(text::render(report))), ("status.json", to_json(report))];
    let mut secrets = Vec::new();
    if let Subject::Local(process) = subject {
        parts.extend(of_machine(process));
        let files = SECRET_FILES.iter().filter_map(|file| std::fs::read_to_string(process.data_dir.join(file)).ok());
        secrets.extend(files.map(|text| JoinToken::parse(&text).secret().to_owned()));
    }
    if let Some(kubeconfig) = subject.kubeconfig().filter(|_| report.api.reachable) {
        parts.push(("metrics.txt", get(kubeconfig, "/metrics").await));
        for listing in &LISTINGS {
            parts.push((listing.file, listing.fetch(kubeconfig).await));
        }
    }

    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (file, content) in parts {
        let content = content.unwrap_or_else(|error| format!("not available: {error:#}\n"));
        let content = quotations::remove(file, &redact(&content, &secrets));
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(report.time.as_secs().unsigned_abs());
        archive.append_data(&mut header, format!("{name}/{file}"), content.as_bytes())?;
    }
    let bytes = archive.into_inner()?.finish()?;

    // Root runs this, often in /tmp: it must not follow a link or replace a file.
    let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
    let written = created.and_then(|mut file| std::io::Write::write_all(&mut file, &bytes));
    written.with_context(|| format!("cannot write {}", path.display()))?;
    Ok(path)
}

fn of_machine(process: &Process) -> [(&'static str, Result<String>); 4] {
    let system = SYSTEM_FILES.map(|file| {
        format!("==> {file}\n{}\n", std::fs::read_to_string(file).unwrap_or_else(|error| error.to_string()))
    });
    [
        ("process.json", to_json(process)),
        ("system.txt", Ok(system.concat())),
        ("skiff.log", log(process)),
        ("containerd.log", tail(&Paths::of(&process.data_dir).containerd.join("containerd.log"))),
    ]
}

fn to_json(value: &impl serde::Serialize) -> Result<String> {
    Ok(serde_json::to_string_pretty(value)? + "\n")
}

fn log(process: &Process) -> Result<String> {
    if let Some(file) = &process.log_file {
        return tail(file);
    }
    let unit = process.unit.as_ref().context("the log went neither to a file nor to a service's journal")?;
    let mut journal = Command::new("journalctl");
    journal.args(["--no-pager", "--output=cat", "--lines", JOURNAL_LINES_MAX, "--unit", unit]).stdin(Stdio::null());
    let output = journal.output().context("cannot run journalctl")?;
    ensure!(output.status.success(), "journalctl failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The last whole lines of a file.
fn tail(path: &Path) -> Result<String> {
    let mut file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
    let start = file.metadata()?.len().saturating_sub(LOG_BYTES_MAX);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(LOG_BYTES_MAX).read_to_end(&mut bytes)?;

    // The rest of a secret that is cut in two would not be recognized.
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.split_inclusive('\n').skip(usize::from(start > 0)).collect())
}

async fn get(kubeconfig: &Path, path: &str) -> Result<String> {
    let bytes = in_time(admin::send(kubeconfig, Method::GET, path, Bytes::new())).await?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

impl Listing {
    /// One line of JSON for each object.
    async fn fetch(&self, kubeconfig: &Path) -> Result<String> {
        let list: Value = serde_json::from_str(&get(kubeconfig, &format!("{}limit={OBJECTS_MAX}", self.path)).await?)?;
        let line = |object: &Value| {
            let field = |at: &&str| Some((at.rsplit('/').next()?.to_owned(), object.pointer(at)?.clone()));
            format!("{}\n", Value::Object(self.fields.iter().filter_map(field).collect()))
        };
        Ok(list["items"].as_array().into_iter().flatten().map(line).collect())
    }
}
