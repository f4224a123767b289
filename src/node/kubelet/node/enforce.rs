//! Enforces Node Allocatable: the limits of all pods together.

use std::time::Duration;

use super::facts::Facts;
use super::reference;
use crate::context::{Context, ContextRef};
use skiff_base::error::ErrorChain;
use skiff_base::health::Fault;
use skiff_client::ObjectEvent;

const RETRY_PERIOD: Duration = Duration::from_secs(60);

static NOT_ENFORCED: Fault = Fault::warning(
    "AllocatableNotEnforced",
    "pods can use the memory and processor time that is reserved for the node",
    "Run `skiff check`, which examines the cgroups.",
)
.after_secs(90);

/// Creates the top-level cgroups with their limits. Returns whether it succeeded.
pub async fn allocatable(ctx: &Context, facts: &Facts) -> bool {
    let Some(cgroups) = &ctx.cgroups else { return true };
    let node = reference(&ctx.config.node_name);
    match cgroups.prepare(&ctx.config.reserved.limits(facts)).await {
        Ok(()) => {
            NOT_ENFORCED.clear("");
            let message = "Updated Node Allocatable limit across pods".to_owned();
            ctx.recorder.record(ObjectEvent::normal(node, "NodeAllocatableEnforced", message));
            true
        }
        Err(error) => {
            let error = ErrorChain(&error).to_string();
            tracing::warn!(error, "cannot enforce Node Allocatable; retrying");
            NOT_ENFORCED.raise("", &error);
            let message = format!("Failed to update Node Allocatable Limits: {error}");
            ctx.recorder.record(ObjectEvent::warning(node, "FailedNodeAllocatableEnforcement", message));
            false
        }
    }
}

/// Retries until it succeeds.
pub async fn retry(ctx: ContextRef, facts: Facts) {
    loop {
        tokio::time::sleep(RETRY_PERIOD).await;
        if allocatable(&ctx, &facts).await {
            return;
        }
    }
}
