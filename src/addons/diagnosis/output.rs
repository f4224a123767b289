//! What to quote from the end of a container's log, and what that suggests.

use crate::problem::cut_to;

const QUOTED_LINES_MAX: usize = 3;
/// So that one long line leaves room for the others.
const LINE_CHARS_MAX: usize = 200;
const ERROR_WORDS: [&str; 6] = ["error", "fatal", "panic", "exception", "denied", "fail"];
/// Of the resolvers of BusyBox, Go, the C libraries, curl, Node.js, Java, nginx and Erlang.
const UNRESOLVED: [&str; 9] = [
    "bad address",
    "no such host",
    "name or service not known",
    "failure in name resolution",
    "could not resolve host",
    "enotfound",
    "unknownhost",
    "host not found",
    "non-existing domain",
];
/// PostgreSQL, MongoDB, MySQL, Redis, RabbitMQ, MQTT and HTTP refuse a login in these words.
const REFUSED_LOGINS: [&str; 7] = [
    "not authorized",
    "401 unauthorized",
    "authentication failed",
    "access denied for user",
    "wrongpass",
    "noauth authentication",
    "access_refused",
];
const NAMES: &str = "If that is the name of a Service, compare it with those that exist. One of another namespace is `SERVICE.NAMESPACE`, \
    and a pod of a StatefulSet is `POD.SERVICE`.";
const LOOPBACK: &str = "In a pod, `localhost` is that pod. To reach another pod, use the name of its Service.";

/// Words of a log in lower case, and a sentence for the remedy.
const HINTS: [(&str, &str); 9] = [
    (
        "out of memory",
        "If that is about this container's own memory, raise `resources.limits.memory`, or make it use less.",
    ),
    (
        "system:serviceaccount:",
        "If the API refuses it, bind its ServiceAccount to a role in the namespace that it asks for, or for the cluster scope with a ClusterRoleBinding.",
    ),
    ("is a directory", EMPTY_DIRECTORY),
    ("eisdir", EMPTY_DIRECTORY),
    (
        ":443: i/o timeout",
        "If that is the API server, a NetworkPolicy has to allow the servers' own port, by default 6443.",
    ),
    ("exec format error", "Its program is built for another architecture, or is a script without `#!`."),
    (
        "read-only file system",
        "With `readOnlyRootFilesystem`, mount a claim where it keeps data, and an `emptyDir` for temporary files. ConfigMaps and Secrets are always read-only.",
    ),
    ("permission denied", WRITABLE),
    ("not writable", WRITABLE),
];
const EMPTY_DIRECTORY: &str =
    "A `subPath` that is not in its volume, or a missing `hostPath`, is mounted as an empty directory.";
const WRITABLE: &str = "If that is about a file, compare its owner with the user. `fsGroup` does not apply to a `hostPath`. \
    Root needs the capability `DAC_OVERRIDE` for the files of others.";

/// The last lines without the frames of a stack, and before them the last that tells of an error.
pub fn quoted(log: &str) -> String {
    let mut lines = lines(log);
    lines.dedup();

    let start = lines.len().saturating_sub(QUOTED_LINES_MAX);
    let error = lines.iter().rposition(|line| has_any(line, &ERROR_WORDS)).filter(|at| *at < start);
    let mut last = lines[start..].to_vec();
    if let Some(at) = error {
        last[0] = lines[at];
    }
    let shortened: Vec<String> = last.iter().map(|line| cut_to(line, LINE_CHARS_MAX)).collect();
    shortened.join(" | ")
}

/// Leaves out empty lines and the frames of a stack.
fn lines(log: &str) -> Vec<&str> {
    log.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with("at ")).collect()
}

pub fn hint(quoted: &str) -> Option<&'static str> {
    let known = HINTS.iter().find(|(words, _)| has_any(quoted, &[words])).map(|(_, hint)| *hint);
    let is_own_pod = has_any(quoted, &["refused"]) && has_any(quoted, &["127.0.0.1", "localhost"]);
    known.or_else(|| has_unresolved_name(quoted).then_some(NAMES)).or(is_own_pod.then_some(LOOPBACK))
}

/// The last absolute path before the words with which programs report a missing file.
pub fn missing_file(quoted: &str) -> Option<&str> {
    let before = &quoted[..quoted.to_ascii_lowercase().find("no such file")?];
    let line = before.rsplit(" | ").next()?;
    line.split([' ', '"', '\'', ':']).rfind(|word| word.starts_with('/'))
}

pub fn has_unresolved_name(quoted: &str) -> bool {
    has_any(quoted, &UNRESOLVED)
}

pub fn has_refused_login(quoted: &str) -> bool {
    has_any(quoted, &REFUSED_LOGINS)
}

pub fn has_any(text: &str, words: &[&str]) -> bool {
    let text = text.to_ascii_lowercase();
    words.iter().any(|word| text.contains(word))
}
