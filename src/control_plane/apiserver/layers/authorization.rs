//! The authorization layer.

use crate::context::RequestState;
use crate::pipeline::{Api, permit};
use crate::route::ask;
use skiff_object::Status;

pub async fn layer(api: &Api, progress: &RequestState) -> Result<(), Status> {
    let since = api.clock.elapsed();
    let user = progress.user();
    let ask = ask(&user, &progress.line);
    let decision = api.authz.decide_async(&ask).await;
    let result = decision.result();
    api.metrics.authorizations.with(&[result]).add(1);
    api.metrics.authorization_seconds.with(&[result]).observe(api.clock.elapsed().saturating_sub(since));
    permit(&ask, decision).inspect_err(|_| api.refusals.record(&user, &progress.line, since))
}
