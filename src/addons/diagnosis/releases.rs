//! Releases of Helm, whose state is in the labels of one Secret for each revision.

use std::collections::BTreeMap;

use crate::problem::Problem;
use crate::reader::{Reader, SILENT_GRACE_SECS, SLOW_GRACE_SECS};
use skiff_object::ObjectRef;
use skiff_object::kind::SECRET;

/// One for each release whose newest revision has failed, or has been pending for longer than Helm waits by default.
pub fn problems(reader: &Reader<'_>) -> impl Iterator<Item = Problem> {
    let mut newest: BTreeMap<(&str, &str), &ObjectRef> = BTreeMap::new();
    for secret in reader.all(&SECRET).iter().filter(|secret| secret.meta().label("owner") == Some("helm")) {
        let Some(name) = secret.meta().label("name") else { continue };
        let known = newest.entry((secret.key().namespace(), name)).or_insert(secret);
        if revision(secret) > revision(known) {
            *known = secret;
        }
    }
    newest.into_iter().filter_map(move |((_, name), secret)| problem(reader, name, secret))
}

fn revision(secret: &ObjectRef) -> Option<u64> {
    secret.meta().label("version")?.parse().ok()
}

fn problem(reader: &Reader<'_>, name: &str, secret: &ObjectRef) -> Option<Problem> {
    let namespace = secret.key().namespace();
    let history = format!("`helm -n {namespace} history {name}`");
    let age_secs = reader.age_secs(secret);

    match secret.meta().label("status")? {
        "failed" if age_secs >= SLOW_GRACE_SECS => {
            let message = format!("the newest revision of the Helm release {name} has failed");
            Some(Problem::new(
                "ReleaseFailed",
                secret,
                &message,
                &format!("{history} says why. Correct that, and upgrade it again."),
            ))
        }
        status if status.starts_with("pending-") && age_secs >= SILENT_GRACE_SECS => {
            let message = format!("the Helm release {name} stays in {status}, so Helm refuses to upgrade it");
            let remedy = if revision(secret) == Some(1) {
                format!(
                    "If no Helm is at work on it, `helm -n {namespace} rollback {name} 1` completes its installation."
                )
            } else {
                format!("If no Helm is at work on it, `helm rollback` to a revision that {history} shows.")
            };
            Some(Problem::new("ReleasePending", secret, &message, &remedy))
        }
        _ => None,
    }
}
