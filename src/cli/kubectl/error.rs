//! Errors, and how kubectl prints them.

use anyhow::Error;

use skiff_object::{Tree, TreePath};

/// A `Status` that the server returned.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.text("message"))]
pub struct ApiError(pub Tree);

/// Ends the command with this exit code and no message.
#[derive(Debug, thiserror::Error)]
#[error("exit code {0}")]
pub struct Exit(pub u8);

/// A message that is printed without the prefix `error:`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Verbatim(pub String);

/// The HTTP status code of an error from the server; 0 for other errors.
pub fn status_code(error: &Error) -> i64 {
    error.downcast_ref::<ApiError>().and_then(|status| status.0.int("code")).unwrap_or(0)
}

/// Whether the server's `Status` has a cause with this reason.
pub(crate) fn has_cause(error: &Error, reason: &str) -> bool {
    let causes = error.downcast_ref::<ApiError>().map(|status| status.0.items("details.causes"));
    causes.is_some_and(|causes| causes.iter().any(|cause| cause.text("reason") == reason))
}

pub fn message(error: &Error) -> String {
    if let Some(Verbatim(text)) = error.downcast_ref() {
        return text.clone();
    }
    let Some(ApiError(status)) = error.downcast_ref() else { return format!("error: {error:#}") };
    match status.text("reason") {
        "Invalid" => invalid(status),
        "Unauthorized" => format!("error: You must be logged in to the server ({error:#})"),
        "" => format!("Error from server: {error:#}"),
        reason => format!("Error from server ({reason}): {error:#}"),
    }
}

fn invalid(status: &Tree) -> String {
    let subject = match (status.text("details.kind"), status.text("details.name")) {
        ("", "") => "The request is invalid".to_owned(),
        (kind, name) => format!("The {kind} {name:?} is invalid"),
    };
    let causes = status.items("details.causes").iter();
    let mut causes: Vec<_> =
        causes.map(|cause| format!("{}: {}", cause.text("field"), cause.text("message"))).collect();
    causes.dedup();
    match causes.as_slice() {
        [] => format!("{subject}: {}", status.text("message")),
        [cause] => format!("{subject}: {cause}"),
        _ => format!("{subject}: \n* {}", causes.join("\n* ")),
    }
}
