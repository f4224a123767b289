//! StatefulSet: pods with stable names, ordinals and claims.
//!
//! By default it handles one pod at a time: ascending when scaling up and descending when scaling down, each waiting
//! for its predecessors. Claims are created with their pod, and the retention policy decides whether they outlive it.

mod claims;
mod pods;

use std::collections::HashMap;

use crate::runtime::{Controller, Plan, StepEvents, Wake};
use crate::shared::burst;
use crate::shared::conditions::Conditions;
use crate::shared::hash::revision_hash;
use crate::shared::history::{History, template_of};
use crate::shared::ownership::{claim, release_if, would_adopt};
use crate::shared::pods::availability;
use crate::shared::replacement;
use crate::shared::status::sparse;
use skiff_client::{Change, EventType, ObjectView, Snapshot};
use skiff_object::kind::{CONTROLLER_REVISION, PERSISTENT_VOLUME_CLAIM, POD, STATEFUL_SET};
use skiff_object::tree::json;
use skiff_object::view::{ControllerRevision, PersistentVolumeClaim, Pod, StatefulSet};
use skiff_object::{Key, Tree, TreePath};

pub static CONTROLLER: Controller = Controller {
    name: "statefulset-controller",
    component: "statefulset-controller",
    kind: Some(&STATEFUL_SET),
    woken_by: &[
        Wake::OwnerOf(&POD),
        Wake::OwnerOf(&CONTROLLER_REVISION),
        Wake::By(&POD, adopters),
        Wake::By(&POD, namesake_of_gone_pod),
        Wake::By(&CONTROLLER_REVISION, adopters),
        Wake::By(&PERSISTENT_VOLUME_CLAIM, claims::users),
    ],
    reconcile,
};

const HASH_LABEL: &str = "controller.kubernetes.io/hash";
const REVISION_LABEL: &str = "controller-revision-hash";

fn adopters(snap: &Snapshot, change: &Change) -> Vec<Key> {
    would_adopt::<StatefulSet>(snap, change, |set| set.spec.selector.clone())
}

/// A set may wait for the name of a pod that is not its own.
fn namesake_of_gone_pod(snap: &Snapshot, change: &Change) -> Vec<Key> {
    let Some(pod) = change.before.as_ref().filter(|_| change.after.is_none()) else { return Vec::new() };
    let set = pod.key().name().rsplit_once('-').map(|(set, _)| STATEFUL_SET.key(pod.key().namespace(), set));
    set.filter(|set| snap.object(set).is_some()).into_iter().collect()
}

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(set) = snap.get::<StatefulSet>(key) else { return };
    let template = set.spec.template.tree();
    let revisions = claim::<_, ControllerRevision>(snap, &set, &set.spec.selector, |_| true, plan);
    let history = History::new(revisions, &template);
    let is_member = |pod: &ObjectView<Pod>| pods::ordinal(set.name(), pod.name()).is_some();
    let pods = claim::<_, Pod>(snap, &set, &set.spec.selector, is_member, plan);
    let data = history.data().to_string();
    let hash_of = |collisions| revision_hash(data.as_bytes(), Some(collisions));
    let (hash, collisions) = history.free_hash(snap, &set, set.status.collision_count.unwrap_or(0), hash_of);
    let update = match history.present() {
        Some(present) => present.name().to_owned(),
        None => format!("{}-{hash}", set.name()),
    };
    let current = Some(set.status.current_revision.clone()).filter(|name| history.find(name).is_some());
    let positions =
        pods.iter().enumerate().filter_map(|(at, pod)| Some((pods::ordinal(set.name(), pod.name())?, at))).collect();
    let state = State {
        positions,
        claim_prefixes: claims::prefixes(&set),
        current: current.unwrap_or_else(|| update.clone()),
        update,
        set: &set,
        snap,
        history: &history,
        template,
        pods,
        collisions,
    };
    let mut replaced = Vec::new();
    if !set.is_deleting() {
        release_if::<StatefulSet, Pod>(snap, &set, |pod| !is_member(pod), plan);
        history.record(snap, &set, &state.template, HASH_LABEL, &hash, plan);
        if state.advance(plan) {
            replaced = state.outdated();
            replaced.iter().for_each(|pod| state.delete(pod, plan));
        }

        plan.resume();
        let in_use = |revision: &ObjectView<ControllerRevision>| {
            revision.name() == state.current
                || state.pods.iter().any(|pod| pod.meta().label(REVISION_LABEL) == Some(revision.name()))
        };
        history.truncate(set.spec.revision_history_limit.unwrap_or(10), in_use, plan);
    }
    state.report(&replaced, plan);
}

struct State<'a> {
    snap: &'a Snapshot,
    set: &'a ObjectView<StatefulSet>,
    history: &'a History,
    /// The set's current template.
    template: Tree,
    pods: Vec<ObjectView<Pod>>,
    /// Positions in `pods` by ordinal.
    positions: HashMap<i64, usize>,
    claim_prefixes: Vec<String>,
    current: String,
    update: String,
    /// The revision collision count.
    collisions: i64,
}

impl State<'_> {
    fn start(&self) -> i64 {
        self.set.spec.ordinals.as_ref().map_or(0, |ordinals| ordinals.start)
    }

    fn end(&self) -> i64 {
        self.start() + self.set.spec.replicas.unwrap_or(1)
    }

    fn is_ordered(&self) -> bool {
        self.set.spec.pod_management_policy != "Parallel"
    }

    fn pod(&self, ordinal: i64) -> Option<&ObjectView<Pod>> {
        self.positions.get(&ordinal).map(|at| &self.pods[*at])
    }

    /// The pods whose ordinals are in the range of the set.
    fn wanted_pods(&self) -> impl Iterator<Item = &ObjectView<Pod>> {
        let wanted = self.positions.iter().filter(|(ordinal, _)| (self.start()..self.end()).contains(ordinal));
        wanted.map(|(_, at)| &self.pods[*at])
    }

    fn is_available(&self, pod: &ObjectView<Pod>) -> bool {
        !pod.is_deleting() && self.is_running_and_available(pod)
    }

    fn is_running_and_available(&self, pod: &ObjectView<Pod>) -> bool {
        let left = availability(pod, self.set.spec.min_ready_seconds, self.snap.now());
        pod.status.phase == "Running" && left.is_some_and(|left| left.is_zero())
    }

    fn revision_of<'p>(&self, pod: &'p ObjectView<Pod>) -> &'p str {
        pod.meta().label(REVISION_LABEL).unwrap_or("")
    }

    /// Takes the next steps; with ordered pods, at most one. Returns whether a rolling update may go on.
    fn advance(&self, plan: &mut Plan) -> bool {
        if self.take_back_claims(plan) {
            return false;
        }

        let replicas = usize::try_from(self.end() - self.start()).unwrap_or(0);
        let mut may_create = burst::allowed(self.set, &self.pods, replicas - self.wanted_pods().count(), plan);

        for ordinal in self.start()..self.end() {
            let is_done = match self.pod(ordinal) {
                None if may_create == 0 && self.is_ordered() => false,
                // The range may have billions of ordinals.
                None if may_create == 0 => break,
                None if self.has_stale_claim(ordinal) => false,
                None => {
                    may_create -= 1;
                    self.create(ordinal, plan);
                    false
                }
                Some(pod) if pod.is_terminal() && !pod.is_deleting() => {
                    if replacement::is_due(self.snap, self.set, pod.name(), pod, plan) {
                        self.delete(pod, plan);
                    }
                    false
                }
                Some(pod) => {
                    let (waits, is_pending) = (!self.is_available(pod), pod.status.phase == "Pending");
                    if is_pending {
                        self.create_claims(ordinal, plan);
                    }
                    if is_pending || !waits || !self.is_ordered() {
                        self.correct(pod, plan);
                    }
                    !waits
                }
            };
            if self.is_ordered() && !is_done {
                return false;
            }
        }
        !self.scale_down(plan)
    }

    /// Takes the claims from pods that a reverted scale-down has made their owners. Returns whether there were any.
    ///
    /// This cannot wait for the pod's turn: if the pod is deleted before, its claims are deleted with it.
    fn take_back_claims(&self, plan: &mut Plan) -> bool {
        let mut changed = false;
        for pod in self.pods.iter().filter(|pod| self.snap.dependents(pod.uid()).next().is_some()) {
            let ordinal = pods::ordinal(self.set.name(), pod.name());
            if ordinal.is_some_and(|ordinal| (self.start()..self.end()).contains(&ordinal)) {
                changed |= self.correct_claims(pod, plan);
            }
        }
        changed
    }

    /// Deletes condemned pods, highest ordinal first. Returns whether to wait.
    fn scale_down(&self, plan: &mut Plan) -> bool {
        let number = |pod: &ObjectView<Pod>| pods::ordinal(self.set.name(), pod.name()).unwrap_or(0);
        let mut condemned: Vec<&ObjectView<Pod>> =
            self.pods.iter().filter(|pod| !(self.start()..self.end()).contains(&number(pod))).collect();
        condemned.sort_by_key(|pod| std::cmp::Reverse(number(pod)));
        for pod in &condemned {
            self.correct_claims(pod, plan);
        }
        for pod in &condemned {
            if self.is_ordered() && !self.is_available(pod) && !self.is_first_unhealthy(pod) {
                return true;
            }
            if !pod.is_deleting() {
                self.delete(pod, plan);
            }
            if self.is_ordered() {
                return true;
            }
        }
        false
    }

    /// Only the first unhealthy pod may be deleted: the others might recover.
    fn is_first_unhealthy(&self, pod: &ObjectView<Pod>) -> bool {
        let is_wanted = |number: i64| (self.start()..self.end()).contains(&number);
        let numbered = self.pods.iter().filter_map(|pod| Some((pods::ordinal(self.set.name(), pod.name())?, pod)));
        let ailing = numbered.filter(|(_, pod)| !self.is_available(pod));
        let first = ailing.min_by_key(|(number, _)| (!is_wanted(*number), *number));
        first.is_some_and(|(_, first)| first.uid() == pod.uid())
    }

    /// The existing claims of a pod, from the set's templates.
    fn claims_of(&self, ordinal: i64) -> impl Iterator<Item = ObjectView<PersistentVolumeClaim>> {
        let names = self.claim_prefixes.iter().map(move |prefix| format!("{prefix}-{ordinal}"));
        names.filter_map(|name| self.snap.find(self.set.namespace(), &name))
    }

    fn has_stale_claim(&self, ordinal: i64) -> bool {
        let pod = format!("{}-{ordinal}", self.set.name());
        self.claims_of(ordinal).any(|claim| claims::is_stale(self.set, &claim, &pod))
    }

    /// Restores a pod's identity labels and applies the retention policy to its claims.
    fn correct(&self, pod: &ObjectView<Pod>, plan: &mut Plan) {
        let mut changed = self.correct_claims(pod, plan);
        let ordinal = pods::ordinal(self.set.name(), pod.name()).unwrap_or(0);
        if pod.meta().label(pods::NAME_LABEL) != Some(pod.name()) {
            plan.update(pod, |object| pods::identify(object, pod.name(), ordinal));
            changed = true;
        }
        if changed && pod.status.phase != "Pending" {
            let message = format!("Update Pod {} in StatefulSet {} successful", pod.name(), self.set.name());
            plan.event(self.set, EventType::Normal, "SuccessfulUpdate", message);
        }
    }

    /// Whether a claim had to be changed.
    fn correct_claims(&self, pod: &ObjectView<Pod>, plan: &mut Plan) -> bool {
        let ordinal = pods::ordinal(self.set.name(), pod.name()).unwrap_or(0);
        let is_condemned = !(self.start()..self.end()).contains(&ordinal);
        let owners = claims::Owners { set: self.set, pod, is_condemned };
        let mut changed = false;
        for claim in self.claims_of(ordinal) {
            let references = owners.correct(&claim);
            if owners.has_conflict(&claim) && (references.is_some() || pod.status.phase == "Pending") {
                let message = format!(
                    "PersistentVolumeClaim {} has a conflicting OwnerReference that acts as a manging controller, the \
                     retention policy is ignored for this claim",
                    claim.name()
                );
                plan.event(self.set, EventType::Warning, "ConflictingController", message);
            }
            if let Some(references) = references {
                plan.update(&claim, |object| {
                    object.set("metadata.ownerReferences", references);
                });
                changed = true;
            }
        }
        changed
    }

    /// The pods that a rolling update replaces next, from the highest ordinal down to the partition.
    ///
    /// Only pods above count against `maxUnavailable`. Otherwise one that its old template has broken would keep the
    /// update from ever reaching it.
    fn outdated(&self) -> Vec<&ObjectView<Pod>> {
        let mut outdated = Vec::new();
        if self.set.spec.update_strategy.kind == "OnDelete" {
            return outdated;
        }

        let rolling = self.set.spec.update_strategy.rolling_update.as_ref();
        let partition = self.start() + rolling.and_then(|rolling| rolling.partition).unwrap_or(0);
        let max = rolling.and_then(|rolling| rolling.max_unavailable.as_ref());
        let mut budget = max.and_then(|max| max.of(self.end() - self.start(), false)).unwrap_or(1).max(1);

        for ordinal in (partition..self.end()).rev() {
            match self.pod(ordinal) {
                None => break,
                // `advance` replaces terminated pods, with a back-off.
                Some(pod) if self.revision_of(pod) != self.update && pod.is_active() => outdated.push(pod),
                Some(pod) if self.is_available(pod) => continue,
                Some(_) => (),
            }
            budget -= 1;
            if budget == 0 {
                break;
            }
        }
        outdated
    }

    fn create(&self, ordinal: i64, plan: &mut Plan) {
        let name = format!("{}-{ordinal}", self.set.name());
        if let Some(other) = self.snap.find::<Pod>(self.set.namespace(), &name) {
            if !other.is_deleting() {
                let message = format!("Pod {name} exists, but does not belong to StatefulSet {}", self.set.name());
                plan.event(self.set, EventType::Warning, "FailedCreate", message);
            }
            return;
        }

        let partition = self.set.spec.update_strategy.rolling_update.as_ref().and_then(|rolling| rolling.partition);
        let rolls = self.set.spec.update_strategy.kind == "RollingUpdate";
        let keeps_current = match partition.filter(|_| rolls) {
            Some(partition) => ordinal < self.start() + partition,
            None => rolls && ordinal < self.start() + self.set.status.current_replicas,
        };
        let (revision, template) = match self.history.find(&self.current).filter(|_| keeps_current) {
            Some(current) => (self.current.as_str(), template_of(current)),
            None => (self.update.as_str(), self.template.clone()),
        };
        let pod = pods::member(self.set, &template, ordinal, revision);
        if let Some(leaving) = self.create_claims(ordinal, plan) {
            let set = self.set.name();
            let message = format!(
                "Create Pod {set}-{ordinal} in StatefulSet {set} failed error: pvc {} is being deleted",
                leaving.name()
            );
            return plan.event(self.set, EventType::Warning, "FailedCreate", message);
        }
        plan.create_with_events(&POD, pod, self.step_events("Create", "SuccessfulCreate", "FailedCreate", ordinal));
    }

    /// Creates the claims that a pod lacks. One that is being deleted cannot be used, nor created before it is gone.
    fn create_claims(&self, ordinal: i64, plan: &mut Plan) -> Option<ObjectView<PersistentVolumeClaim>> {
        // Asked for every pending pod. Building its claims costs far more than finding them.
        if self.claims_of(ordinal).filter(|claim| !claim.is_deleting()).count() == self.claim_prefixes.len() {
            return None;
        }

        let mut leaving = None;
        for claim in claims::from_templates(self.set, ordinal) {
            match self.snap.find::<PersistentVolumeClaim>(self.set.namespace(), claim.text("metadata.name")) {
                None => plan.create_with_events(&PERSISTENT_VOLUME_CLAIM, claim, self.claim_events(ordinal)),
                Some(present) => leaving = leaving.or(Some(present).filter(ObjectView::is_deleting)),
            }
        }
        leaving
    }

    fn delete(&self, pod: &ObjectView<Pod>, plan: &mut Plan) {
        let ordinal = pods::ordinal(self.set.name(), pod.name()).unwrap_or(0);
        plan.delete(pod, Some(self.step_events("Delete", "SuccessfulDelete", "FailedDelete", ordinal)));
    }

    fn step_events(&self, verb: &str, done: &'static str, failed: &'static str, ordinal: i64) -> StepEvents {
        let set = self.set.name();
        let what = format!("Pod {set}-{ordinal} in StatefulSet {set}");
        StepEvents::both(
            self.set,
            (done, format!("{verb} {what} successful")),
            (failed, format!("{verb} {what} failed error: {{}}")),
        )
    }

    fn claim_events(&self, ordinal: i64) -> StepEvents {
        let set = self.set.name();
        let what = format!("Pod {set}-{ordinal} in StatefulSet {set}");
        let failed = format!("Create Claim for {what} failed error: {{}}");
        StepEvents::both(
            self.set,
            ("SuccessfulCreate", format!("Create Claim {{}} {what} success")),
            ("FailedCreate", failed),
        )
    }

    /// `replaced` pods count for no revision: they may be gone, and created again, before the next status.
    fn report(&self, replaced: &[&ObjectView<Pod>], plan: &mut Plan) {
        let count = |holds: &dyn Fn(&ObjectView<Pod>) -> bool| self.pods.iter().filter(|pod| holds(pod)).count() as i64;
        let stays = |pod: &ObjectView<Pod>| !pod.is_deleting() && replaced.iter().all(|it| it.uid() != pod.uid());
        let of = |pod: &ObjectView<Pod>, revision: &str| stays(pod) && self.revision_of(pod) == revision;
        let (replicas, ready) = (self.pods.len() as i64, count(&|pod| pod.status.phase == "Running" && pod.is_ready()));
        let updated = count(&|pod| of(pod, &self.update));
        let mut current = count(&|pod| of(pod, &self.current));
        let mut current_revision = &self.current;
        let rolls = self.set.spec.update_strategy.kind == "RollingUpdate";
        if rolls && updated == replicas && ready == replicas && replicas == self.end() - self.start() {
            (current, current_revision) = (updated, &self.update);
        }
        for pod in &self.pods {
            let left = availability(pod, self.set.spec.min_ready_seconds, self.snap.now());
            if let Some(left) = left.filter(|left| !left.is_zero()) {
                plan.again_after(left);
            }
        }
        let status = json!({
            "observedGeneration": self.set.meta().generation,
            "replicas": replicas,
            "readyReplicas": ready,
            "currentReplicas": current,
            "updatedReplicas": updated,
            "availableReplicas": count(&|pod| self.is_running_and_available(pod)),
            "currentRevision": current_revision,
            "updateRevision": self.update,
            "collisionCount": self.collisions,
            "conditions": Conditions::of(&self.set.status.conditions).to_tree(),
        });
        plan.status(self.set, sparse(status, &["replicas", "collisionCount", "availableReplicas"]));
    }
}

#[cfg(test)]
mod tests;
