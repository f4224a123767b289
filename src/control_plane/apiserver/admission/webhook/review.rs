//! `admission.k8s.io/v1` AdmissionReview requests and responses.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use super::rules::MatchedResource;
use crate::admission::{Attributes, Operation};
use skiff_object::tree::{Name, Tree, TreePath, from_tree, json};
use skiff_object::{Reason, Status, User};

/// A webhook's response.
#[derive(Debug, PartialEq)]
pub struct AdmissionResponse {
    /// The JSON patch to apply, or empty.
    pub patch: Vec<u8>,
    pub warnings: Vec<String>,
    /// Set when it denies the request.
    pub denied: Option<Status>,
    /// Audit annotations.
    pub annotations: Vec<(String, String)>,
}

/// Builds the review for an object in the version that the webhook matches.
pub fn request(
    on: &Attributes<'_>,
    seen: &MatchedResource,
    version: &str,
    uid: &str,
    object: Option<&Tree>,
    old: Option<&Tree>,
) -> Tree {
    let own_group = on.resource.group.as_ref();
    let kind = on.kind();
    let matched_kind = match kind.group == own_group {
        true => json!({"group": seen.group, "version": seen.version, "kind": kind.kind}),
        false => json!({"group": kind.group, "version": kind.version, "kind": kind.kind}),
    };
    let mut request = json!({
        "uid": uid,
        "kind": matched_kind,
        "resource": {"group": seen.group, "version": seen.version, "resource": seen.resource},
        "requestKind": {"group": kind.group, "version": kind.version, "kind": kind.kind},
        "requestResource": {"group": own_group, "version": on.version, "resource": on.resource.plural},
        "operation": on.operation.as_str(),
        "userInfo": user(on),
        "object": object.cloned().unwrap_or_default(),
        "oldObject": old.cloned().unwrap_or_default(),
        "dryRun": on.dry_run,
        "options": options(on),
    });
    let texts = [
        ("name", on.name_of(object)),
        ("namespace", on.namespace_of(object)),
        ("subResource", on.subresource),
        ("requestSubResource", on.subresource),
    ];
    for (field, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
        request[field] = text.into();
    }
    json!({"kind": "AdmissionReview", "apiVersion": format!("admission.k8s.io/{version}"), "request": request})
}

/// The `options` for webhooks and policies. A patch has those of the update or creation that it results in.
pub(in crate::admission) fn options(on: &Attributes<'_>) -> Tree {
    let kind = match on.operation {
        Operation::Create => "CreateOptions",
        Operation::Update => "UpdateOptions",
        Operation::Delete => "DeleteOptions",
        Operation::Connect => return Tree::Null,
    };
    let fields = match on.delete_options {
        Some(delete) => vec![
            ("gracePeriodSeconds", json!(delete.grace_period_seconds)),
            ("preconditions.uid", json!(delete.uid)),
            ("preconditions.resourceVersion", json!(delete.resource_version)),
            ("orphanDependents", json!(delete.orphan_dependents)),
            ("propagationPolicy", json!(delete.propagation_policy)),
        ],
        None => vec![
            ("fieldManager", json!(on.options.field_manager)),
            ("fieldValidation", json!(on.options.field_validation)),
        ],
    };

    let mut options = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
    for (path, value) in fields.into_iter().filter(|(_, value)| !value.is_null() && value.as_str() != Some("")) {
        options.set(path, value);
    }
    if on.dry_run {
        options.set("dryRun", json!(["All"]));
    }
    options
}

/// The `userInfo` for webhooks and policies.
pub fn user(on: &Attributes<'_>) -> Tree {
    user_info(on.user)
}

pub(crate) fn user_info(user: &User) -> Tree {
    let mut info = json!({"username": user.name, "groups": user.groups});
    if !user.uid.is_empty() {
        info["uid"] = user.uid.as_str().into();
    }
    if !user.extra.is_empty() {
        info["extra"] = json!(user.extra);
    }
    info
}

/// Parses and validates a webhook's response to the request `uid`.
pub fn verdict(
    hook: &str,
    review: &Tree,
    version: &str,
    uid: &str,
    mutating: bool,
) -> Result<AdmissionResponse, String> {
    let response = review.get("response").filter(|response| response.is_object());
    let response = response.ok_or("webhook response was absent")?;
    if version == "v1" {
        if response.text("uid") != uid {
            return Err(format!("expected response.uid={uid:?}, got {:?}", response.text("uid")));
        }
        if (review.text("apiVersion"), review.text("kind")) != ("admission.k8s.io/v1", "AdmissionReview") {
            return Err(format!(
                "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got {}, Kind={}",
                review.text("apiVersion"),
                review.text("kind")
            ));
        }
    }
    let patch =
        BASE64_STANDARD.decode(response.text("patch")).map_err(|error| format!("cannot decode patch: {error}"))?;
    let has_type = response.has("patchType");
    if version == "v1" {
        match (mutating, patch.is_empty(), has_type) {
            (true, false, false) => return Err("webhook returned response.patch but not response.patchType".into()),
            (true, true, true) => return Err("webhook returned response.patchType but not response.patch".into()),
            (false, false, _) => return Err("validating webhook may not return response.patch".into()),
            (false, _, true) => return Err("validating webhook may not return response.patchType".into()),
            (true, false, true) if response.text("patchType") != "JSONPatch" => {
                return Err(format!("unsupported patch type {:?}", response.text("patchType")));
            }
            _ => (),
        }
    }
    let warnings = response.items("warnings").iter().filter_map(Tree::as_str).map(str::to_owned).collect();
    let is_allowed = response.flag("allowed") == Some(true);
    let denied = (!is_allowed).then(|| denial(hook, response.get("status")));
    let text = |(key, value): (&Name, &Tree)| Some((key.to_string(), value.as_str()?.to_owned()));
    let annotations = response.map("auditAnnotations").into_iter().flatten().filter_map(text).collect();
    Ok(AdmissionResponse { patch, warnings, denied, annotations })
}

fn denial(hook: &str, result: Option<&Tree>) -> Status {
    let empty = json!({});
    let result = result.unwrap_or(&empty);
    let code = result.int("code").and_then(|code| u16::try_from(code).ok()).filter(|code| *code >= 400).unwrap_or(400);
    let error_message = match (result.text("message"), result.text("reason")) {
        ("", "") => " without explanation".to_owned(),
        ("", reason) => format!(": {reason}"),
        (message, _) => format!(": {message}"),
    };
    let message = format!("admission webhook {hook:?} denied the request{error_message}");
    let mut status = Status::new(Reason::parse(result.text("reason"), code), message);
    status.details = result.get("details").and_then(|details| from_tree(details).ok());
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(response: Tree) -> Result<AdmissionResponse, String> {
        let review = json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": response});
        verdict("hook.example.com", &review, "v1", "u", false)
    }

    #[test]
    fn a_denial_includes_webhook_name_and_reason() {
        let denied = read(json!({"uid": "u", "allowed": false, "status": {"message": "no", "code": 403}}))
            .unwrap()
            .denied
            .unwrap();
        assert_eq!(denied.message, "admission webhook \"hook.example.com\" denied the request: no");
        assert_eq!(denied.code(), 403);
        let silent = read(json!({"uid": "u", "allowed": false})).unwrap().denied.unwrap();
        assert_eq!(silent.message, "admission webhook \"hook.example.com\" denied the request without explanation");
        assert_eq!(silent.code(), 400);
    }

    #[test]
    fn invalid_responses_are_errors() {
        assert_eq!(read(json!({"uid": "x", "allowed": true})), Err("expected response.uid=\"u\", got \"x\"".into()));
        assert!(
            read(json!({"uid": "u", "allowed": true, "patch": "W10="}))
                .unwrap_err()
                .contains("may not return response.patch")
        );
        assert_eq!(read(Tree::Null), Err("webhook response was absent".into()));

        let response = json!({"uid": "u", "allowed": true, "patch": "W10=", "patchType": "Other"});
        let review = json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": response});
        assert_eq!(verdict("h", &review, "v1", "u", true), Err("unsupported patch type \"Other\"".into()));
    }
}
