//! Starts the tasks that follow devices and shared CPUs, and the sockets for plugins.

use std::sync::Arc;

use super::{cpus, host, plugins, pod_resources};
use crate::context::ContextRef;
use crate::pods::manager::Pods;
use skiff_base::service::Scope;

pub fn start(scope: &Scope, ctx: &ContextRef, pods: &Arc<Pods>) {
    scope.supervise_with("host devices", ctx.clone(), |ctx| Box::pin(host::run(ctx)));
    scope.supervise_with("device plugins", ctx.clone(), |ctx| Box::pin(plugins::follow(ctx)));
    scope.supervise_with("shared CPUs", ctx.clone(), |ctx| Box::pin(cpus::run(ctx)));

    let moved = ctx.clone();
    scope.supervise("device plugin registration", move || plugins::serve(moved.clone()));
    let (ctx, pods) = (ctx.clone(), pods.clone());
    scope.supervise("pod resources", move || pod_resources::serve(ctx.clone(), pods.clone()));
}
