//! `serviceaccounts/token`: issues a service account token, optionally bound to an object.

use crate::audit;
use crate::pipeline::Api;
use crate::pipeline::metadata;
use crate::pipeline::resolved_request::ResolvedRequest;
use skiff_base::rand;
use skiff_object::field::FieldErrors;
use skiff_object::tree::{Tree, TreePath, json};
use skiff_object::{Answer, GroupResource, Gvk, Key, ObjectRef, Reply, Status, Timestamp};
use skiff_security::tokens::{Bound, Claims, Ref};
use std::time::Duration;

const KIND: Gvk = Gvk::fixed("authentication.k8s.io", "v1", "TokenRequest");
const DEFAULT_SECS: i64 = 3_600;
const SECS_MIN: i64 = 600;
const SECS_MAX: i64 = 1 << 32;
/// Kubelets request this lifetime. It is extended for clients that do not reload their token.
const REPLACED_SECS: i64 = 3_607;
const YEAR_SECS: i64 = 365 * 24 * 3_600;

pub async fn request(api: &Api, mut resolved: ResolvedRequest) -> Result<Answer, Status> {
    // A token is not stored, so no failed write would stop a leader that has been cut off.
    api.catch_up("").await?;

    let mut request = api.decode_as(&mut resolved, "authentication.k8s.io/v1", "TokenRequest")?;
    request.set_default("spec.expirationSeconds", DEFAULT_SECS);
    audit::request(&request);

    let wanted_uid = request.text("metadata.uid").to_owned();
    metadata::wipe_system_fields(&mut request);
    api.track_fields(&resolved, &mut request);
    api.admit_posted(&mut resolved, &mut request, |resolved, request| prepare(api, resolved, request, &wanted_uid))
        .await?;

    let now = api.now();
    let name = resolved.name();
    let mut bound = Bound {
        namespace: resolved.namespace().to_owned(),
        serviceaccount: Ref { name: name.to_owned(), uid: request.text("metadata.uid").to_owned() },
        ..Bound::default()
    };
    bind(api, &request, &mut bound).map_err(|status| status.with_warnings(&resolved.warnings))?;
    let asked = request.int("spec.expirationSeconds").unwrap_or(DEFAULT_SECS);
    let is_own = |audience: &Tree| api.authn.audiences().iter().any(|own| audience == own);
    let own_audience = request.items("spec.audiences").iter().all(is_own);
    let lives = if api.settings.extends_tokens && asked == REPLACED_SECS && bound.pod.is_some() && own_audience {
        bound.warnafter = Some(now.as_secs() + asked);
        YEAR_SECS
    } else {
        asked
    };
    let claims = Claims {
        aud: request.items("spec.audiences").iter().filter_map(Tree::as_str).map(str::to_owned).collect(),
        iss: api.settings.issuer.clone(),
        sub: format!("system:serviceaccount:{}:{name}", bound.namespace),
        jti: rand::uuid(&*api.rand),
        iat: Some(now.as_secs()),
        nbf: Some(now.as_secs()),
        exp: Some(now.as_secs() + lives),
        bound: Some(bound),
        ..Claims::default()
    };
    audit::annotate("authentication.kubernetes.io/issued-credential-id", || format!("JTI={}", claims.jti));
    let token = api.token_key.sign(&claims).map_err(Status::internal)?;
    let expires = Timestamp::from_secs(now.as_secs()) + Duration::from_secs(asked.max(0) as u64);
    request.set("status", json!({"token": token, "expirationTimestamp": expires}));
    request.set_default("spec.boundObjectRef", Tree::Null);
    Ok(Answer { reply: Reply::Tree { tree: request, created: true }, warnings: resolved.warnings })
}

/// Checks the request, and completes it with the identity of its service account and the default audiences.
fn prepare(api: &Api, resolved: &ResolvedRequest, request: &mut Tree, wanted_uid: &str) -> Result<(), Status> {
    let name = resolved.name();
    // A webhook may have removed it.
    request.set_default("spec.expirationSeconds", DEFAULT_SECS);
    for (field, expected) in [("name", name), ("namespace", resolved.namespace())] {
        let path = format!("metadata.{field}");
        let given = request.text(&path);
        if !given.is_empty() && given != expected {
            let mut errors = FieldErrors::default();
            errors.invalid(path.as_str(), given, format!("must match the service account {field} if specified"));
            return Err(errors.into_status(&KIND, name));
        }
        request.set(&path, expected);
    }

    let account = api.state().get(&resolved.key()).cloned().ok_or_else(|| resolved.not_found())?;
    if !wanted_uid.is_empty() && wanted_uid != account.meta().uid() {
        let why = format!(
            "the UID in the token request ({wanted_uid}) does not match the UID of the service account ({})",
            account.meta().uid()
        );
        return Err(Status::conflict(&GroupResource::new(KIND.group.as_ref(), KIND.kind.as_ref()), name, why));
    }

    request.set("metadata.uid", account.meta().uid());
    request.set("metadata.creationTimestamp", api.now());
    request.unset("status");
    check(request)?;
    if request.items("spec.audiences").is_empty() {
        request.set("spec.audiences", json!(api.authn.audiences()));
    }
    Ok(())
}

fn check(request: &Tree) -> Result<(), Status> {
    let mut errors = FieldErrors::default();
    let secs = request.int("spec.expirationSeconds").unwrap_or(0);
    if secs < SECS_MIN {
        errors.invalid("spec.expirationSeconds", secs, "may not specify a duration less than 10 minutes");
    }
    if secs > SECS_MAX {
        errors.invalid("spec.expirationSeconds", secs, "may not specify a duration larger than 2^32 seconds");
    }
    if errors.is_empty() { Ok(()) } else { Err(errors.into_status(&KIND, "")) }
}

/// Looks up the token's bound object.
fn bind(api: &Api, request: &Tree, bound: &mut Bound) -> Result<(), Status> {
    let Some(to) = request.at("spec.boundObjectRef").filter(|to| !to.is_null()) else { return Ok(()) };
    let (kind, name) = (to.text("kind"), to.text("name"));
    let gvk = Gvk::of(to.text("apiVersion"), kind);
    let place = match (gvk.group.as_ref(), kind) {
        ("", "Pod") => ("pods", bound.namespace.as_str()),
        ("", "Secret") => ("secrets", bound.namespace.as_str()),
        ("", "Node") => ("nodes", ""),
        _ => return Err(Status::bad_request(format!("cannot bind token to object of type {gvk}"))),
    };
    let find = |resource: &str, namespace: &str, name: &str| -> Option<ObjectRef> {
        api.state().get(&Key::of(resource, namespace, name)).cloned()
    };
    let found =
        find(place.0, place.1, name).ok_or_else(|| Status::not_found(&GroupResource::new("", place.0), name))?;
    let uid = found.meta().uid().to_owned();
    let wanted = to.text("uid");
    if !wanted.is_empty() && wanted != uid {
        let why = format!(
            "the UID in the bound object reference ({wanted}) does not match the UID in record. The object might have been deleted and then recreated"
        );
        return Err(Status::conflict(&GroupResource::new("", kind), name, why));
    }
    let reference = Ref { name: name.into(), uid };
    match kind {
        "Pod" => {
            let pod = found.tree();
            let account = pod.text("spec.serviceAccountName");
            if account != bound.serviceaccount.name {
                return Err(Status::bad_request(format!(
                    "cannot bind token for serviceaccount {:?} to pod running with different serviceaccount name.",
                    bound.serviceaccount.name
                )));
            }
            let node = pod.text("spec.nodeName");
            if !node.is_empty() {
                let uid = find("nodes", "", node).map(|node| node.meta().uid().to_owned()).unwrap_or_default();
                bound.node = Some(Ref { name: node.into(), uid });
            }
            bound.pod = Some(reference);
        }
        "Secret" => bound.secret = Some(reference),
        _ => bound.node = Some(reference),
    }
    Ok(())
}
