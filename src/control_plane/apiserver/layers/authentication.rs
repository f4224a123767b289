//! The authentication and impersonation layer.

use std::sync::Arc;

use http::HeaderMap;

use super::revocation::Credential;
use crate::audit;
use crate::authn::{self, impersonate};
use crate::context::RequestState;
use crate::leader_forwarder::HANDED_OVER;
use crate::pipeline::Api;
use crate::route::{ask, is_long};
use skiff_object::{Status, User};

/// Rejects unauthenticated requests and hides the credentials from inner layers.
pub async fn layer(api: &Arc<Api>, progress: &RequestState, headers: &mut HeaderMap) -> Result<(), Status> {
    progress.set_user(identify(api, progress, headers).await?);
    authn::remove_credentials(headers);
    Ok(())
}

async fn identify(api: &Arc<Api>, progress: &RequestState, headers: &HeaderMap) -> Result<Arc<User>, Status> {
    let RequestState { line, peer, received, .. } = progress;
    let user = api.authn.recognize(headers, &peer.certificates, &line.path).await;
    begin_audit(api, progress, headers, user.as_deref()).await?;
    let result = if user.is_ok() { "success" } else { "error" };
    api.metrics.authentications.with(&[result]).add(1);
    let took = api.clock.elapsed().saturating_sub(*received);
    api.metrics.authentication_seconds.with(&[result]).observe(took);
    let user = user?;
    peer.identify(&user);
    api.metrics.authenticated.with(&[known_name(&user.name)]).add(1);
    if is_long(line)
        && let Some(credential) = Credential::of(api, peer, headers, &user.name)
    {
        progress.set_credential(credential);
    }
    impersonate(&api.authz, &user, &ask(&user, line), headers)
}

/// Starts the audit events of a request once authentication has found its user or failed. Without this call a request
/// has none. Fails if the audit mode does not allow a request that cannot be recorded.
pub async fn begin_audit(
    api: &Api,
    progress: &RequestState,
    headers: &HeaderMap,
    user: Result<&User, &Status>,
) -> Result<(), Status> {
    let Some((audit, record)) = api.audit.get().zip(audit::current()) else { return Ok(()) };
    let line = &progress.line;
    let nobody = User::default();
    let version = line.target.as_ref().map_or("", |target| target.version.as_str());
    audit.begin(&record, &ask(user.unwrap_or(&nobody), line), version, is_long(line));

    match user {
        // The forwarding server has recorded RequestReceived.
        Ok(_) if headers.contains_key(HANDED_OVER) => (),
        Ok(_) => {
            record.received();
            if !record.settle().await {
                return Err(Status::internal("failed to store audit event"));
            }
        }
        Err(status) => record.refused(status),
    }
    Ok(())
}

/// The user label in metrics. Only known names are kept, to bound cardinality.
fn known_name(name: &str) -> &str {
    const KNOWN: &[&str] = &["admin", "client", "kube_proxy", "kubelet", "system:serviceaccount:kube-system:default"];
    if KNOWN.contains(&name) { name } else { "other" }
}
