//! `pods/eviction`: deletes a pod if its PodDisruptionBudget allows it.
//!
//! Admission sees the Eviction, and the server's own update of the budget. It sees no write of the pod.

use crate::admission::{Attributes, Operation};
use crate::crd::controller::own_call;
use crate::pipeline::delete::DeleteOptions;
use crate::pipeline::parts::Part;
use crate::pipeline::resolved_request::ResolvedRequest;
use crate::pipeline::update::{ATTEMPTS_MAX, CONFLICT};
use crate::pipeline::{Api, metadata};
use skiff_object::status::{Cause, Details};
use skiff_object::tree::{Tree, TreePath, json};
use skiff_object::view::PodDisruptionBudget;
use skiff_object::{Answer, Body, Call, GroupResource, ObjectRef, Reason, Reply, Status, Target, Timestamp, Verb};
use skiff_store::KeyRange;

const BUDGETS: &str = "poddisruptionbudgets";
const REFUSED: &str = "Cannot evict pod as it would violate the pod's disruption budget.";
const DISRUPTED_PODS_MAX: usize = 2_000;
const VERSION_PRECONDITION: &str = "preconditions.resourceVersion";

/// What the permission to evict a pod rests on.
enum Permit {
    /// It holds for this pod, whatever becomes of it.
    Pod,
    /// The pod is pending or not ready. If it changes, a budget may count on it.
    Revision,
}

pub async fn evict(api: &Api, mut resolved: ResolvedRequest) -> Result<Answer, Status> {
    let options = admit(api, &mut resolved).await?;
    let outcome = carry_out(api, &mut resolved, options).await;
    resolved.answer(outcome)
}

async fn carry_out(api: &Api, resolved: &mut ResolvedRequest, options: Tree) -> Result<Reply, Status> {
    let parsed = DeleteOptions::read(resolved, Some(options.clone()))?;
    resolved.call.options.dry_run = parsed.dry_run;

    for _ in 0..ATTEMPTS_MAX {
        let pod = current_pod(api, resolved)?;
        // First, so that an eviction that is meant for an earlier pod neither marks this one nor uses its budget.
        parsed.check_preconditions(resolved, &pod)?;

        let mut options = options.clone();
        options.set("preconditions.uid", pod.meta().uid());
        match permit(api, resolved, &pod).await {
            Ok(Permit::Pod) => (),
            Ok(Permit::Revision) => _ = options.set(VERSION_PRECONDITION, pod.revision().to_string()),
            // The budget was deleted. A client would conclude that the pod is gone.
            Err(status) if status.is(Reason::NotFound) => continue,
            Err(status) => return Err(status),
        }

        match mark_and_delete(api, resolved, options).await {
            Err(status) if status.is(Reason::Conflict) => continue,
            deleted => deleted?,
        }
        let done = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
        return Ok(Reply::Success(done));
    }
    Err(Status::conflict(&resolved.resource.name, resolved.name(), CONFLICT))
}

/// Decodes and admits the Eviction. Returns its delete options.
async fn admit(api: &Api, resolved: &mut ResolvedRequest) -> Result<Tree, Status> {
    let mut eviction = match resolved.call.body {
        Body::None => json!({"apiVersion": "policy/v1", "kind": "Eviction"}),
        _ => api.decode_as(resolved, "policy/v1", "Eviction")?,
    };
    metadata::wipe_system_fields(&mut eviction);
    if eviction.text("metadata.name").is_empty() {
        eviction.set("metadata.name", resolved.name());
    }

    api.admit_posted(resolved, &mut eviction, |resolved, eviction| {
        if eviction.text("metadata.name") != resolved.name() {
            return Err(Status::bad_request("name in URL does not match name in Eviction object"));
        }
        if resolved.is_dry_run() && eviction.has("deleteOptions") {
            eviction.set("deleteOptions.dryRun", json!(["All"]));
        }
        Ok(())
    })
    .await?;
    Ok(eviction.unset("deleteOptions").filter(Tree::is_object).unwrap_or_else(|| json!({})))
}

/// The pod that has the name now. It may be newer than the admission and on another node, so NodeRestriction, with the
/// other built-in plugins, judges the state that it is read from.
fn current_pod(api: &Api, resolved: &ResolvedRequest) -> Result<ObjectRef, Status> {
    let state = api.state();
    let pod = state.get(&resolved.key()).cloned().ok_or_else(|| resolved.not_found())?;

    let on = Attributes::of(api, resolved, &state, Operation::Create, None);
    api.admission.admit(&on, &mut Tree::Null, &mut Vec::new())?;
    Ok(pod)
}

/// Takes a disruption from the pod's budget if it needs one, or fails with the reason.
async fn permit(api: &Api, resolved: &ResolvedRequest, pod: &ObjectRef) -> Result<Permit, Status> {
    let tree = pod.tree();
    match tree.text("status.phase") {
        _ if pod.meta().is_deleting() => return Ok(Permit::Pod),
        "Succeeded" | "Failed" => return Ok(Permit::Pod),
        "Pending" => return Ok(Permit::Revision),
        _ => (),
    }

    match budgets_of(api, pod).as_slice() {
        [] => (),
        [budget] if !is_ready(&tree) && releases_unready_pods(&budget.tree()) => return Ok(Permit::Revision),
        [budget] if resolved.is_dry_run() => check(&budget.tree())?,
        [budget] => spend(api, budget, pod).await?,
        _ => {
            let message =
                "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
            return Err(Status::new(Reason::Unknown, message));
        }
    }
    Ok(Permit::Pod)
}

fn is_ready(pod: &Tree) -> bool {
    let conditions = pod.items("status.conditions");
    conditions.iter().any(|condition| condition.text("type") == "Ready" && condition.text("status") == "True")
}

fn releases_unready_pods(budget: &Tree) -> bool {
    let current = budget.int("status.currentHealthy").unwrap_or(0);
    let desired = budget.int("status.desiredHealthy").unwrap_or(0);
    budget.text("spec.unhealthyPodEvictionPolicy") == "AlwaysAllow" || (current >= desired && desired > 0)
}

fn budgets_of(api: &Api, pod: &ObjectRef) -> Vec<ObjectRef> {
    let resource = GroupResource::new("policy", BUDGETS);
    let state = api.state();
    let all = state.range(&KeyRange::namespace(&resource, pod.key().namespace())).cloned().collect::<Vec<_>>();
    all.into_iter()
        .filter(|budget| {
            let selector = &budget.view::<PodDisruptionBudget>().spec.selector;
            selector.as_ref().is_some_and(|selector| selector.matches(&pod.meta().labels))
        })
        .collect()
}

/// Decrements the budget's allowed disruptions, or fails with the reason.
async fn spend(api: &Api, budget: &ObjectRef, pod: &ObjectRef) -> Result<(), Status> {
    // A drain evicts all pods at once. Only one would win each attempt, and the last ones would run out of attempts.
    let _turn = api.budget_turns.take(budget.key().as_str()).await;

    let target = Target {
        group: "policy".into(),
        version: "v1".into(),
        resource: BUDGETS.into(),
        namespace: budget.key().namespace().into(),
        name: budget.key().name().into(),
        subresource: "status".into(),
    };
    let status = ResolvedRequest::find(&api.registry, own_call(Verb::Update, target, Body::None))?;
    let (now, name) = (api.now(), pod.key().name().to_owned());
    api.change(status, Part::Status, |_, _, old| {
        let mut tree = old.clone();
        check(&tree)?;
        let left = tree.int("status.disruptionsAllowed").unwrap_or(0) - 1;
        tree.set("status.disruptionsAllowed", left);
        tree["status"]["disruptedPods"][&name] = now.into();
        if left == 0 {
            set_insufficient(&mut tree, now.to_string());
        }
        Ok(tree)
    })
    .await
    .map(drop)
}

fn check(budget: &Tree) -> Result<(), Status> {
    let name = budget.text("metadata.name");
    let int = |path: &str| budget.int(path).unwrap_or(0);
    if int("status.observedGeneration") < int("metadata.generation") {
        return Err(refused(&format!("The disruption budget {name} is still being processed by the server."), 10));
    }
    let resource = GroupResource::new("policy", "poddisruptionbudget");
    let allowed = int("status.disruptionsAllowed");
    if allowed < 0 {
        return Err(Status::forbidden(&resource, name, "pdb disruptions allowed is negative"));
    }
    if budget.map("status.disruptedPods").is_some_and(|pods| pods.len() > DISRUPTED_PODS_MAX) {
        let why = "DisruptedPods map too big - too many evictions not confirmed by PDB controller";
        return Err(Status::forbidden(&resource, name, why));
    }
    if allowed > 0 {
        return Ok(());
    }
    let conditions = budget.items("status.conditions");
    let failing = conditions.iter().find(|condition| {
        condition.text("type") == "DisruptionAllowed"
            && condition.text("status") == "False"
            && !condition.text("message").is_empty()
    });
    let (current, desired) = (int("status.currentHealthy"), int("status.desiredHealthy"));
    let why = match failing {
        Some(failed) if failed.text("reason") == "SyncFailed" => format!(
            "The disruption budget {name} does not allow evicting pods currently because it failed sync: {}",
            failed.text("message")
        ),
        _ if current <= desired => {
            format!("The disruption budget {name} needs {desired} healthy pods and has {current} currently")
        }
        Some(failed) => format!(
            "The disruption budget {name} does not allow evicting pods currently ({}): {}",
            failed.text("reason"),
            failed.text("message")
        ),
        None => format!("The disruption budget {name} does not allow evicting pods currently"),
    };
    Err(refused(&why, 0))
}

fn refused(why: &str, retry_after_seconds: u32) -> Status {
    let cause = Cause { reason: "DisruptionBudget".into(), message: why.into(), field: String::new() };
    Status::new(Reason::TooManyRequests, REFUSED).with_details(Details {
        causes: vec![cause],
        retry_after_seconds,
        ..Details::default()
    })
}

fn set_insufficient(budget: &mut Tree, now: String) {
    let generation = budget.int("metadata.generation").unwrap_or(0);
    let mut conditions = budget.items("status.conditions").to_vec();
    conditions.retain(|condition| condition.text("type") != "DisruptionAllowed");
    conditions.push(json!({
        "type": "DisruptionAllowed", "status": "False", "observedGeneration": generation,
        "lastTransitionTime": now, "reason": "InsufficientPods", "message": "",
    }));
    budget.set("status.conditions", conditions);
}

/// Adds the `DisruptionTarget` condition and deletes the pod. Both writes have the preconditions of `options`.
async fn mark_and_delete(api: &Api, resolved: &ResolvedRequest, mut options: Tree) -> Result<(), Status> {
    if !resolved.is_dry_run() {
        let target = Target { subresource: "status".into(), ..resolved.call.target.clone() };
        let update = Call { verb: Verb::Update, target, ..resolved.call.clone() };
        let update = ResolvedRequest::admitted(&api.registry, update)?;
        let marked = api
            .change(update, Part::Status, |api, update, pod| {
                if pod.text("metadata.uid") != options.text("preconditions.uid") {
                    return Err(Status::conflict(&update.resource.name, update.name(), CONFLICT));
                }
                let mut pod = with_disruption_target(pod.clone(), api.now());
                if options.has(VERSION_PRECONDITION) {
                    pod.set("metadata.resourceVersion", options.text(VERSION_PRECONDITION));
                }
                Ok(pod)
            })
            .await?;

        // The eviction's own write must not fail the precondition.
        if let Reply::Object { object, .. } = marked.reply
            && options.has(VERSION_PRECONDITION)
        {
            options.set(VERSION_PRECONDITION, object.revision().to_string());
        }
    }

    let target = Target { subresource: String::new(), ..resolved.call.target.clone() };
    let delete = Call { verb: Verb::Delete, target, body: Body::Tree(options), ..resolved.call.clone() };
    api.delete(ResolvedRequest::admitted(&api.registry, delete)?).await.map(drop)
}

/// Repeating it changes nothing.
fn with_disruption_target(mut pod: Tree, now: Timestamp) -> Tree {
    let mut condition = json!({
        "type": "DisruptionTarget", "status": "True", "lastProbeTime": Tree::Null, "lastTransitionTime": now,
        "reason": "EvictionByEvictionAPI", "message": "Eviction API: evicting",
    });
    let mut conditions = pod.items("status.conditions").to_vec();
    match conditions.iter_mut().find(|present| present.text("type") == "DisruptionTarget") {
        Some(present) => {
            if let Some(since) = present.get("lastTransitionTime").filter(|_| present.text("status") == "True") {
                condition.set("lastTransitionTime", since.clone());
            }
            *present = condition;
        }
        None => conditions.push(condition),
    }
    pod.set("status.conditions", conditions);
    pod
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::User;

    #[tokio::test]
    async fn a_node_cannot_evict_a_foreign_pod_that_appeared_after_admission() {
        let world = crate::testing::world().await;
        let target = Target {
            group: String::new(),
            version: "v1".into(),
            resource: "pods".into(),
            namespace: "default".into(),
            name: "p".into(),
            subresource: "eviction".into(),
        };
        let mut call = own_call(Verb::Create, target, Body::None);
        call.user = User::named("system:node:n1", &["system:nodes"]);
        let mut resolved = ResolvedRequest::find(&world.api.registry, call).unwrap();
        admit(&world.api, &mut resolved).await.unwrap();

        let spec = json!({"nodeName": "n2", "containers": [{"name": "c", "image": "i"}]});
        world.ok("POST /api/v1/namespaces/default/serviceaccounts", json!({"metadata": {"name": "default"}})).await;
        world.ok("POST /api/v1/namespaces/default/pods", json!({"metadata": {"name": "p"}, "spec": spec})).await;
        assert!(current_pod(&world.api, &resolved).unwrap_err().message.contains("can only evict pods"));
    }
}
