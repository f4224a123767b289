//! Writes the date of the last use into the Secrets of legacy tokens.

use std::sync::Arc;

use bytes::Bytes;

use super::legacy::{LAST_USED, day};
use crate::pipeline::Api;
use skiff_base::service::Scope;
use skiff_object::tree::json;
use skiff_object::{Body, Call, Key, Options, PatchKind, Target, Timestamp, Tree, User, Verb};

/// Labels Secrets with the date of their last use, until `scope` stops.
pub fn start(api: &Arc<Api>, scope: &Scope) {
    scope.supervise_with("legacy tokens", api.clone(), |api| Box::pin(mark_used(api)));
}

async fn mark_used(api: &Api) {
    loop {
        api.authn.used.added.notified().await;
        for secret in api.authn.used.take() {
            // A failed update is retried at the token's next use.
            if let Err(status) = api.handle(mark(&secret, api.now())).await {
                tracing::debug!(secret = secret.name(), why = status.message, "cannot mark a legacy token as used");
            }
        }
    }
}

fn mark(secret: &Key, now: Timestamp) -> Call {
    let patch: Tree = json!({"metadata": {"labels": {LAST_USED: day(now)}}});
    Call {
        user: User::named("system:apiserver", &["system:masters"]),
        verb: Verb::Patch,
        target: Target {
            version: "v1".into(),
            resource: "secrets".into(),
            namespace: secret.namespace().into(),
            name: secret.name().into(),
            ..Target::default()
        },
        options: Options { field_manager: "kube-apiserver".into(), ..Options::default() },
        body: Body::Patch(PatchKind::Merge, Bytes::from(patch.to_string())),
        user_agent: "kube-apiserver".into(),
    }
}
