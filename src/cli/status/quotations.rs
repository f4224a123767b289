//! Removes from a bug report what messages quote of objects, files and requests.
//!
//! A quoted value can have any form, so nothing tells where it ends: the rest of the message goes too. A log also has
//! the entries of earlier releases.

use super::redact::REDACTED;

/// What comes before a quotation.
const INTRODUCTIONS: &[&str] = &[
    // The API's validation and admission.
    "Invalid value",
    "Unsupported value",
    "Duplicate value",
    "failed to create typed",
    "cannot unmarshal",
    "may not change fields",
    "denied the request",
    "denied request",
    // Parsers of settings and manifests.
    "invalid value",
    "invalid type",
    "unknown variant",
    "unknown anchor",
    "invalid map key",
    "static pods:",
    // containerd and runc, about the commands and variables of containers and probes.
    "with command",
    "exec: ",
    "environment variable",
    "with config",
    " spec: ",
];

/// The warning about a manifest that has its error replaced by this advice.
const SEE_ADDON: &str = "kubectl -n kube-system describe addon";

/// `content` without quotations. The name of its `file` tells the format.
pub fn remove(file: &str, content: &str) -> String {
    match file.rsplit('.').next() {
        Some("log") => from_log(content),
        Some("json" | "jsonl") => from_json(content),
        _ => content.lines().map(|line| cut(line).unwrap_or_else(|| line.to_owned()) + "\n").collect(),
    }
}

/// `message` up to its first quotation, if it has one.
fn cut(message: &str) -> Option<String> {
    let end = INTRODUCTIONS.iter().filter_map(|words| Some(message.find(words)? + words.trim_end().len())).min()?;
    Some(format!("{} {REDACTED}", &message[..end]))
}

/// Cuts each string by itself, so that the result is still JSON.
fn from_json(json: &str) -> String {
    let mut is_escaped = false;
    let parts = json.split(|c| {
        let is_delimiter = c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_delimiter
    });
    parts.map(|part| cut(part).unwrap_or_else(|| part.to_owned())).collect::<Vec<_>>().join("\"")
}

fn from_log(log: &str) -> String {
    let mut kept = String::new();
    let mut is_quoting = false;
    for line in log.lines() {
        let time = time_of(line);
        // A message can have several lines.
        if is_quoting && time.is_none() {
            continue;
        }

        let replacement = match withheld(line) {
            Some(what) => Some(format!("{} {what} {REDACTED}", time.unwrap_or_default())),
            None => cut(line),
        };
        is_quoting = replacement.is_some();
        kept += replacement.as_deref().unwrap_or(line);
        kept.push('\n');
    }
    kept
}

/// The time with which an entry begins: skiff's as text or JSON, or containerd's.
fn time_of(line: &str) -> Option<&str> {
    let time = line.trim_start_matches("{\"timestamp\":\"").trim_start_matches("time=\"").split([' ', '"']).next()?;
    let shape = time.bytes().take(11).map(|byte| if byte.is_ascii_digit() { b'0' } else { byte });
    shape.eq(*b"0000-00-00T").then_some(time)
}

/// What the entry is about, if it may quote without an introduction.
fn withheld(entry: &str) -> Option<&'static str> {
    if entry.contains("::addons") && entry.contains("WARN") && !entry.contains(SEE_ADDON) {
        Some("WARN about manifests")
    } else if entry.contains("::ingress::access") {
        Some("INFO about a request to the ingress")
    } else if [" TRACE ", "\"level\":\"TRACE\"", " level=trace "].iter().any(|level| entry.contains(level)) {
        Some("TRACE")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: &str = "2030-01-02T03:04:05Z";

    #[test]
    fn a_quotation_is_removed_up_to_the_next_entry() {
        let next = format!("{TIME}  WARN skiff_controllers::addons::publish: see `{SEE_ADDON} a`\n  second line\n");
        for entry in [
            "TIME  WARN skiff_controllers::addons::publish: Secret a: errors:\n  .a: got hush file=\"a.yaml\"",
            r#"{"timestamp":"TIME","level":"WARN","error":"hush","target":"skiff::controllers::addons"}"#,
            "TIME  INFO skiff_controllers::runtime: cannot update: spec: Invalid value: {\n\"a\": \"hush\"}",
            "TIME  WARN skiff_kubelet::static_pods: static pods: a.yaml: hush",
            "TIME  INFO skiff::ingress::access: request=\"GET /api/webhook/hush\"",
            "TIME TRACE skiff_controllers::runtime: reconciled plan=create\nhush",
            r#"time="TIME" level=error error="exec: \"mysql -phush\": executable file not found""#,
        ] {
            let kept = remove("a.log", &format!("{}\n{next}", entry.replace("TIME", TIME)));
            assert!(!kept.contains("hush") && kept.ends_with(&format!("(redacted)\n{next}")), "{kept}");
            assert_eq!(kept.matches(TIME).count(), 2, "{kept}");
        }
    }

    #[test]
    fn reports_keep_their_form() {
        let json = r#"{"failure": "a.yaml: invalid type: string \"hush\" \\", "name": "n1"}"#;
        assert_eq!(remove("a.json", json), r#"{"failure": "a.yaml: invalid type (redacted)", "name": "n1"}"#);
        assert_eq!(remove("a.txt", "invalid value 'hush'\nnext\n"), "invalid value (redacted)\nnext\n");
    }
}
