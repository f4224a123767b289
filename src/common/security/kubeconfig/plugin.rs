//! Exec plugins: programs that print a user's credentials.

use std::collections::HashMap;
use std::io::IsTerminal;
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use parking_lot::{Mutex, MutexGuard};

use super::files::parse_document;
use skiff_base::clock::SystemClock;
use skiff_base::text;
use skiff_object::Timestamp;
use skiff_object::tree::{Tree, TreePath, json};

/// Whether a plugin may ask the user.
#[derive(Clone, Copy)]
pub enum Stdin {
    Free,
    /// Completes "standard input is".
    Unavailable(&'static str),
}

/// The status of the ExecCredential for a context. The plugin runs unless it has returned one that is still valid.
pub(super) fn credential(context: &Tree, stdin: Stdin) -> Result<Tree, String> {
    let now = Timestamp::from_nanos(SystemClock::shared().wall_nanos());
    cache().retain(|_, status| Timestamp::parse(status.text("expirationTimestamp")).is_none_or(|end| now < end));
    if let Some(status) = cache().get(context) {
        return Ok(status.clone());
    }

    let status = run(&context["user"]["exec"], &context["cluster"], stdin)?;
    cache().insert(context.clone(), status.clone());
    Ok(status)
}

/// Credentials by context. A command that reads its kubeconfig for each request must not ask the user each time.
pub(super) fn cache() -> MutexGuard<'static, HashMap<Tree, Tree>> {
    static CACHE: LazyLock<Mutex<HashMap<Tree, Tree>>> = LazyLock::new(Mutex::default);
    CACHE.lock()
}

fn run(exec: &Tree, cluster: &Tree, stdin: Stdin) -> Result<Tree, String> {
    let stdin = match stdin {
        Stdin::Free if !std::io::stdin().is_terminal() => Stdin::Unavailable("not a terminal"),
        other => other,
    };
    let interactive = match (exec.text("interactiveMode"), stdin) {
        ("Always", Stdin::Unavailable(why)) => {
            return Err(format!("exec plugin cannot support interactive mode: standard input is {why}"));
        }
        ("Never", _) | (_, Stdin::Unavailable(_)) => false,
        (_, Stdin::Free) => true,
    };
    let mut info =
        json!({"apiVersion": exec["apiVersion"], "kind": "ExecCredential", "spec": {"interactive": interactive}});
    if exec["provideClusterInfo"] == true {
        info.set("spec.cluster", cluster.clone());
    }

    let program = exec.text("command");
    let output = Command::new(program)
        .args(exec.items("args").iter().map(super::scalar))
        .envs(exec.items("env").iter().map(|variable| (variable.text("name"), variable.text("value"))))
        .env("KUBERNETES_EXEC_INFO", info.to_string())
        .stdin(if interactive { Stdio::inherit() } else { Stdio::null() })
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| {
            format!("cannot run {program}: {error}\n{}", exec.text("installHint")).trim_end().to_owned()
        })?;
    if !output.status.success() {
        return Err(format!("{program} failed with {}", output.status));
    }

    // The parser's error could quote the secret.
    let credential = text::decode_file(&output.stdout).ok().and_then(|text| parse_document(&text).ok());
    match credential.filter(Tree::is_object).map(|mut credential| credential["status"].take()) {
        Some(status) if status.has("token") || status.has("clientKeyData") => Ok(status),
        Some(_) => Err(format!("{program} returned neither a token nor a certificate")),
        None => Err(format!("decoding the output of {program}: json parse error")),
    }
}
