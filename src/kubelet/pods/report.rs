//! Writes pod statuses to the API when they change.

use super::status::{BY_KUBELET, OWNED};
use crate::context::Context;
use crate::spec::Pod;
use skiff_client::{Client, DeleteOptions};
use skiff_object::kind::POD;
use skiff_object::{Reason, Status, Tree, TreePath};

/// Maximum retries after conflicts. The next status change retries too.
const ATTEMPTS_MAX: usize = 5;

/// The last status sent for a pod.
#[derive(Default)]
pub struct Report {
    sent: Option<Tree>,
    /// Of the object that has it. A static pod may get another mirror pod.
    uid: String,
    /// The last write failed.
    pub is_behind: bool,
}

impl Report {
    /// The previous status: the last one sent, with the current conditions of other controllers.
    pub fn base(&self, api: &Tree) -> Tree {
        self.sent.as_ref().map_or_else(|| api.clone(), |sent| with_others(sent, api))
    }

    /// Writes `status` to the pod or its mirror, which has `uid` and `api`, if it has changed. Deleted pods are ignored.
    pub async fn send(&mut self, ctx: &Context, pod: &Pod, uid: &str, api: &Tree, status: Tree) -> Result<(), Status> {
        // The node controller makes the pods of an unreachable node not ready, and only the kubelet takes that back.
        let is_sent = self.uid == uid && self.sent.as_ref() == Some(&status) && is_ready(api) == is_ready(&status);
        if is_sent || (self.sent.is_none() && *api == status) {
            return Ok(());
        }
        let client = &ctx.client;
        let cached = ctx.cache.snapshot().object(&POD.key(pod.namespace(), pod.name())).cloned();
        let mut cached = cached.filter(|cached| cached.meta().uid() == uid);
        for _ in 0..ATTEMPTS_MAX {
            let found = match cached.take() {
                Some(cached) => Some(cached),
                None => client.find(&POD, pod.namespace(), pod.name()).await?,
            };
            let Some(object) = found else { return Ok(()) };
            if object.meta().uid() != uid {
                return Ok(());
            }
            let mut tree = object.tree();
            let merged = with_others(&status, tree.at("status").unwrap_or(&Tree::Null));
            tree.set("status", merged);
            match client.change_status(&POD, &object, &tree).await {
                Ok(()) => {
                    *self = Self { sent: Some(status), uid: uid.to_owned(), ..*self };
                    return Ok(());
                }
                Err(conflict) if conflict.is(Reason::Conflict) => (),
                Err(gone) if gone.is(Reason::NotFound) => return Ok(()),
                Err(status) => return Err(status),
            }
        }
        Err(Status::new(Reason::Conflict, "the pod keeps changing while its status is written"))
    }
}

pub fn is_ready(status: &Tree) -> bool {
    status.items("conditions").iter().any(|one| one.text("type") == "Ready" && one.text("status") == "True")
}

/// Merges the conditions of other controllers into `status`.
fn with_others(status: &Tree, api: &Tree) -> Tree {
    let is_ours = |one: &&Tree| OWNED.contains(&one.text("type")) || one.text("reason") == BY_KUBELET;
    let mut conditions: Vec<Tree> = api.items("conditions").iter().filter(|one| !is_ours(one)).cloned().collect();
    for ours in status.items("conditions").iter().filter(is_ours) {
        if !conditions.iter().any(|one| one.text("type") == ours.text("type")) {
            conditions.push(ours.clone());
        }
    }
    let mut merged = status.clone();
    if !conditions.is_empty() {
        merged.set("conditions", conditions);
    }
    merged
}

/// Deletes the pod from the API after it has terminated.
pub async fn delete(client: &Client, pod: &Pod) -> Result<(), Status> {
    let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::of_uid(pod.uid()) };
    match client.delete(&POD, &POD.key(pod.namespace(), pod.name()), &options).await {
        Err(status) if status.is(Reason::NotFound) || status.is(Reason::Conflict) => Ok(()),
        other => other.map(drop),
    }
}
