//! `kubectl auth`.

use super::describe;
use crate::prelude::*;
use crate::print::{NO_HEADERS, columns};

pub const COMMANDS: &[Command] = &[
    Command {
        name: "auth can-i",
        usage: "VERB TYPE[/NAME] | VERB /PATH",
        about: "Check a permission",
        flags: &[
            "--list  List all permissions",
            "-q, --quiet  Only set the exit code",
            ALL_NAMESPACES,
            NO_HEADERS,
            select::SUBRESOURCE,
        ],
        run: can_i,
    },
    Command { name: "auth whoami", usage: "", about: "Show the authenticated user", flags: &[OUTPUT], run: whoami },
];

fn review(cx: &Context, group: &str, kind: &str, mut body: Tree) -> Result<Tree> {
    body["apiVersion"] = format!("{group}.k8s.io/v1").into();
    body["kind"] = kind.into();
    cx.send(Request::post(&format!("/apis/{group}.k8s.io/v1/{}s", kind.to_lowercase()), &body))
}

fn can_i(cx: &Context) -> Result<()> {
    if cx.on("list") {
        return list(cx);
    }
    let [verb, subject] = cx.words.as_slice() else {
        bail!("you must specify two arguments: verb resource or verb resource/resourceName")
    };
    let spec = if subject.starts_with('/') {
        ensure!(!cx.has("subresource"), "--subresource can not be used with NonResourceURL");
        json!({"nonResourceAttributes": {"verb": verb, "path": subject}})
    } else {
        let (kind, name) = subject.split_once('/').unwrap_or((subject, ""));
        let mut attributes = json!({
            "verb": verb,
            "resource": kind,
            "name": name,
            "namespace": cx.list_namespace()?,
            "subresource": cx.text("subresource"),
        });
        if let Ok(resource) = cx.discovery()?.named(kind) {
            attributes["resource"] = json!(resource.plural);
            attributes["group"] = json!(resource.group);
            if !resource.is_namespaced {
                attributes.unset("namespace");
                if !cx.on("all-namespaces") && !cx.on("quiet") {
                    eprintln!("Warning: resource '{}' is not namespace scoped\n", resource.qualified());
                }
            }
        } else if !matches!(kind, "*" | "users" | "groups") {
            eprintln!("Warning: the server doesn't have a resource type '{kind}'\n");
        }
        json!({"resourceAttributes": attributes})
    };
    let status = review(cx, "authorization", "SelfSubjectAccessReview", json!({"spec": spec}))?["status"].take();
    if !cx.on("quiet") {
        let refusal: Vec<_> = ["no", status.text("reason"), status.text("evaluationError")]
            .into_iter()
            .filter(|part| !part.is_empty())
            .collect();
        outln!("{}", if status.is("allowed") { "yes".into() } else { refusal.join(" - ") });
    }
    ensure!(status.is("allowed"), Exit(1));
    Ok(())
}

fn list(cx: &Context) -> Result<()> {
    cx.exclusive(&["list", "quiet", "all-namespaces", "subresource"])?;
    ensure!(cx.words.is_empty(), "list option must be specified with no arguments");
    let status = review(
        cx,
        "authorization",
        "SelfSubjectRulesReview",
        json!({"spec": {"namespace": cx.namespace()?}}),
    )?["status"]
        .take();
    if status.is("incomplete") {
        eprintln!("Warning: the list may be incomplete: {}", status.text("evaluationError"));
    }
    let mut rows = describe::rule_rows(&[status.items("resourceRules"), status.items("nonResourceRules")].concat());
    if !cx.on("no-headers") {
        rows.insert(0, describe::RULE_HEADERS.into());
    }
    columns::print(&(rows.join("\n") + "\n"));
    Ok(())
}

fn whoami(cx: &Context) -> Result<()> {
    let (printer, review) = (Printer::new(cx)?, review(cx, "authentication", "SelfSubjectReview", json!({}))?);
    if printer.shows_content() {
        return printer.print_ordered(&review, "", review.schema());
    }
    let (user, mut text) = (review.field("status.userInfo"), "ATTRIBUTE\tVALUE\n".to_owned());
    for label in ["Username", "UID", "Groups"].iter().filter(|label| user.has(&label.to_lowercase())) {
        text += &format!("{label}\t{}\n", user.show(&label.to_lowercase()));
    }
    for entry in user.strings("extra") {
        text += &format!("Extra: {}\n", entry.replacen('=', "\t", 1));
    }
    columns::print(&text);
    Ok(())
}
