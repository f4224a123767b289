//! Converts a request to a SubjectAccessReview, for webhooks and match conditions.

use super::{AccessTarget, AuthorizationAttributes, ResourceRef};
use skiff_object::User;
use skiff_object::selector::{LabelQuery, field_terms};
use skiff_object::tree::{Tree, json};

/// The supported SubjectAccessReview versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    V1,
    V1Beta1,
}

impl Version {
    pub(crate) const NAMES: &[&str] = &["v1", "v1beta1"];

    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "v1" => Some(Self::V1),
            "v1beta1" => Some(Self::V1Beta1),
            _ => None,
        }
    }

    pub fn name(self) -> &'static str {
        if self == Self::V1 { "v1" } else { "v1beta1" }
    }
}

/// Builds the review to send for `ask`.
pub(crate) fn review(ask: &AuthorizationAttributes<'_>, version: Version) -> Tree {
    let mut spec = whole(ask);
    without_empty(&mut spec);
    if version == Version::V1Beta1
        && let Some(map) = spec.as_object_mut()
        && let Some(groups) = map.remove("groups")
    {
        map.insert("group".into(), groups);
    }
    json!({
        "kind": "SubjectAccessReview", "apiVersion": format!("authorization.k8s.io/{}", version.name()),
        "metadata": {}, "spec": spec, "status": {"allowed": false},
    })
}

/// The review's `spec`, including empty fields.
pub(crate) fn whole(ask: &AuthorizationAttributes<'_>) -> Tree {
    let User { name, uid, groups, extra } = ask.user;
    let mut spec = json!({"user": name, "groups": groups, "uid": uid, "extra": extra});
    match ask.what {
        AccessTarget::Path(path) => spec["nonResourceAttributes"] = json!({"path": path, "verb": ask.verb}),
        AccessTarget::Resource(at) => spec["resourceAttributes"] = attributes(ask.verb, &at),
    }
    spec
}

fn attributes(verb: &str, at: &ResourceRef<'_>) -> Tree {
    let mut attributes = json!({
        "namespace": at.namespace, "verb": verb, "group": at.group, "version": at.version, "resource": at.resource,
        "subresource": at.subresource, "name": at.name,
    });
    // An unparsable selector is omitted, which only broadens the access to be authorized.
    let fields: Vec<Tree> = field_terms(at.fields)
        .unwrap_or_default()
        .into_iter()
        .map(|term| {
            let operator = if term.negated { "NotIn" } else { "In" };
            json!({"key": term.field, "operator": operator, "values": [term.value]})
        })
        .collect();
    if !fields.is_empty() {
        attributes["fieldSelector"] = json!({"requirements": fields});
    }
    let labels = LabelQuery::parse(at.labels).map(|query| query.as_requirements()).unwrap_or_default();
    if !labels.is_empty() {
        attributes["labelSelector"] = json!({"requirements": labels});
    }
    attributes
}

/// Removes the fields that Go's encoder would omit.
fn without_empty(tree: &mut Tree) {
    let Tree::Object(map) = tree else { return };
    map.iter_mut().for_each(|(_, value)| without_empty(value));
    map.retain(|_, value| match value {
        Tree::String(text) => !text.is_empty(),
        Tree::Array(items) => !items.is_empty(),
        Tree::Object(map) => !map.is_empty(),
        _ => true,
    });
}

/// A webhook's response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessReviewStatus {
    pub is_allowed: bool,
    pub is_denied: bool,
    pub reason: String,
}

/// Parses a review response. Fails if it is another kind of object.
pub fn verdict(review: &Tree) -> Result<AccessReviewStatus, String> {
    use skiff_object::tree::TreePath;
    let kind = review.text("kind");
    if !review.is_object() || !matches!(kind, "" | "SubjectAccessReview") {
        return Err(format!("expected a SubjectAccessReview in the response, got {kind:?}"));
    }
    // Taken as absent, a denial would leave the decision to the next authorizer.
    let is_mistyped = |field: &&str| review.has(field) && review.flag(field).is_none();
    if let Some(field) = ["status.allowed", "status.denied"].into_iter().find(is_mistyped) {
        return Err(format!("{field} in the response is not a boolean"));
    }
    Ok(AccessReviewStatus {
        is_allowed: review.flag("status.allowed").unwrap_or(false),
        is_denied: review.flag("status.denied").unwrap_or(false),
        reason: review.text("status.reason").to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn user() -> User {
        let extra = BTreeMap::from([("scopes".to_owned(), vec!["a".to_owned()])]);
        User { name: "jane".into(), uid: "1".into(), groups: vec!["g".into()], extra: extra.into_iter().collect() }
    }

    #[test]
    fn a_review_contains_the_attributes_and_omits_empty_fields() {
        let user = user();
        let at = ResourceRef {
            resource: "pods",
            version: "v1",
            namespace: "kittens",
            fields: "spec.nodeName=n1,a!=b",
            labels: "x in (1,2),!y",
            ..ResourceRef::default()
        };
        let sent = review(&AuthorizationAttributes::resource(&user, "list", at), Version::V1);
        assert_eq!(
            sent["spec"],
            json!({
                "user": "jane", "groups": ["g"], "uid": "1", "extra": {"scopes": ["a"]},
                "resourceAttributes": {
                    "namespace": "kittens", "verb": "list", "version": "v1", "resource": "pods",
                    "fieldSelector": {"requirements": [
                        {"key": "spec.nodeName", "operator": "In", "values": ["n1"]},
                        {"key": "a", "operator": "NotIn", "values": ["b"]},
                    ]},
                    "labelSelector": {"requirements": [
                        {"key": "x", "operator": "In", "values": ["1", "2"]},
                        {"key": "y", "operator": "DoesNotExist"},
                    ]},
                },
            })
        );
    }

    #[test]
    fn v1beta1_names_the_groups_field_group() {
        let user = user();
        let sent = review(&AuthorizationAttributes::path(&user, "get", "/x"), Version::V1Beta1);
        assert_eq!((sent["spec"].get("groups"), &sent["spec"]["group"]), (None, &json!(["g"])));
        assert_eq!(sent["spec"]["nonResourceAttributes"], json!({"path": "/x", "verb": "get"}));
        assert_eq!(sent["apiVersion"], json!("authorization.k8s.io/v1beta1"));
    }

    #[test]
    fn a_response_of_another_kind_is_an_error() {
        let answer = json!({"kind": "SubjectAccessReview", "status": {"allowed": true, "reason": "r"}});
        assert_eq!(
            verdict(&answer).unwrap(),
            AccessReviewStatus { is_allowed: true, is_denied: false, reason: "r".into() }
        );
        assert!(verdict(&json!({"kind": "Pod"})).is_err() && verdict(&json!([])).is_err());
        assert_eq!(verdict(&json!({})).unwrap(), AccessReviewStatus::default());
    }

    #[test]
    fn a_denial_of_the_wrong_type_is_a_failure() {
        assert!(verdict(&json!({"status": {"denied": "true"}})).is_err());
    }
}
