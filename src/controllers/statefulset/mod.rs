//! StatefulSet: pods with stable names, ordinals and claims.
//!
//! By default it handles one pod at a time: ascending when scaling up and descending when scaling down, each waiting
//! for its predecessors. Claims are created with their pod, and the retention policy decides whether they outlive it.

mod claims;
mod pods;

use std::collections::HashMap;

use crate::runtime::{Controller, Plan, StepEvents, Wake};
use crate::shared::burst;
use crate::shared::hash::revision_hash;
use crate::shared::history::{History, template_of};
use crate::shared::ownership::{claim, would_adopt};
use crate::shared::pods::availability;
use crate::shared::replacement;
use crate::shared::status::sparse;
use skiff_client::{EventType, ObjectView, Snapshot};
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
        Wake::By(&POD, |snap, change| would_adopt::<StatefulSet>(snap, change, |set| set.spec.selector.clone())),
        Wake::By(&PERSISTENT_VOLUME_CLAIM, claims::users),
    ],
    reconcile,
};

const HASH_LABEL: &str = "controller.kubernetes.io/hash";
const REVISION_LABEL: &str = "controller-revision-hash";

fn reconcile(snap: &Snapshot, key: &Key, plan: &mut Plan) {
    let Some(set) = snap.get::<StatefulSet>(key) else { return };
    let template = set.spec.template.tree();
    let revisions = claim::<_, ControllerRevision>(snap, &set, &set.spec.selector, |_| true, plan);
    let history = History::new(revisions, &template);
    let is_member = |pod: &ObjectView<Pod>| pods::ordinal(set.name(), pod.name()).is_some();
    let pods = claim::<_, Pod>(snap, &set, &set.spec.selector, is_member, plan);
    let data = history.data().to_string();
    let hash_of = |collisions| revision_hash(data.as_bytes(), Some(collisions));
    let (hash, collisions) = history.free_hash(&set, set.status.collision_count.unwrap_or(0), hash_of);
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
    if !set.is_deleting() {
        history.record(&set, &state.template, HASH_LABEL, &hash, plan);
        state.advance(plan);
        let in_use = |revision: &ObjectView<ControllerRevision>| {
            revision.name() == state.current
                || state.pods.iter().any(|pod| pod.meta().label(REVISION_LABEL) == Some(revision.name()))
        };
        history.truncate(set.spec.revision_history_limit.unwrap_or(10), in_use, plan);
    }
    state.report(plan);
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
        let left = availability(pod, self.set.spec.min_ready_seconds, self.snap.now());
        pod.status.phase == "Running" && !pod.is_deleting() && left.is_some_and(|left| left.is_zero())
    }

    fn revision_of<'p>(&self, pod: &'p ObjectView<Pod>) -> &'p str {
        pod.meta().label(REVISION_LABEL).unwrap_or("")
    }

    /// Takes the next steps; with ordered pods, at most one.
    fn advance(&self, plan: &mut Plan) {
        if self.take_back_claims(plan) {
            return;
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
                return;
            }
        }
        if self.scale_down(plan) {
            return;
        }
        self.roll(plan);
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
        !condemned.is_empty()
    }

    /// Only the first unhealthy pod may be deleted: the others might recover.
    fn is_first_unhealthy(&self, pod: &ObjectView<Pod>) -> bool {
        let is_well = |pod: &ObjectView<Pod>| pod.status.phase == "Running" && pod.is_ready() && !pod.is_deleting();
        let is_wanted = |number: i64| (self.start()..self.end()).contains(&number);
        let numbered = self.pods.iter().filter_map(|pod| Some((pods::ordinal(self.set.name(), pod.name())?, pod)));
        let ailing = numbered.filter(|(_, pod)| !is_well(pod));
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

    /// Replaces outdated pods from the highest ordinal down to the partition.
    fn roll(&self, plan: &mut Plan) {
        if self.set.spec.update_strategy.kind == "OnDelete" {
            return;
        }
        let rolling = self.set.spec.update_strategy.rolling_update.as_ref();
        let partition = self.start() + rolling.and_then(|rolling| rolling.partition).unwrap_or(0);
        let max = rolling.and_then(|rolling| rolling.max_unavailable.as_ref());
        let max = max.and_then(|max| max.of(self.end() - self.start(), false)).unwrap_or(1).max(1);
        let available = self.wanted_pods().filter(|pod| self.is_available(pod)).count() as i64;
        let mut budget = max - (self.end() - self.start() - available);
        for ordinal in (partition..self.end()).rev() {
            let Some(pod) = self.pod(ordinal) else { return };
            let available = self.is_available(pod);
            // `advance` replaces terminated pods, with a back-off.
            if self.revision_of(pod) != self.update && pod.is_active() && (budget > 0 || !available) {
                self.delete(pod, plan);
                budget -= i64::from(available);
            }
            if budget <= 0 {
                return;
            }
        }
    }

    fn create(&self, ordinal: i64, plan: &mut Plan) {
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
                "create Pod {set}-{ordinal} in StatefulSet {set} failed error: pvc {} is being deleted",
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
        let lower = verb.to_lowercase();
        StepEvents::both(
            self.set,
            (done, format!("{verb} {what} successful")),
            (failed, format!("{lower} {what} failed error: {{}}")),
        )
    }

    fn claim_events(&self, ordinal: i64) -> StepEvents {
        let set = self.set.name();
        let what = format!("Pod {set}-{ordinal} in StatefulSet {set}");
        let failed = format!("create Claim for {what} failed error: {{}}");
        StepEvents::both(
            self.set,
            ("SuccessfulCreate", format!("Create Claim {{}} {what} success")),
            ("FailedCreate", failed),
        )
    }

    fn report(&self, plan: &mut Plan) {
        let count = |holds: &dyn Fn(&ObjectView<Pod>) -> bool| self.pods.iter().filter(|pod| holds(pod)).count() as i64;
        let of = |pod: &ObjectView<Pod>, revision: &str| !pod.is_deleting() && self.revision_of(pod) == revision;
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
            "availableReplicas": count(&|pod| self.is_available(pod)),
            "currentRevision": current_revision,
            "updateRevision": self.update,
            "collisionCount": self.collisions,
        });
        plan.status(self.set, sparse(status, &["replicas", "collisionCount", "availableReplicas"]));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, check};
    use expect_test::expect;

    const SET: &str = r#"sts db replicas=3 spec.serviceName=svc spec.updateStrategy={"type":"RollingUpdate","rollingUpdate":{"partition":0}}"#;

    #[test]
    fn pods_come_one_after_the_other() {
        check(
            &CONTROLLER,
            SET,
            expect![[r#"
            create controllerrevision/db-7dbbfb5bf8 app=db controller.kubernetes.io/hash=7dbbfb5bf8 spec={"template":{"$patch":"replace","metadata":{"labels":{"app":"db"}},"spec":{"containers":[{"image":"i","name":"c"}]}}}
            create pod/db-0 app=db apps.kubernetes.io/pod-index=0 controller-revision-hash=db-7dbbfb5bf8 statefulset.kubernetes.io/pod-name=db-0
            status statefulset/db availableReplicas=0 collisionCount=0 currentRevision=db-7dbbfb5bf8 observedGeneration=1 replicas=0 updateRevision=db-7dbbfb5bf8
        "#]],
        );
        check(
            &CONTROLLER,
            &format!("{SET}\n pod db-0 owner=db node=n1"),
            expect![[r#"
            create controllerrevision/db-7dbbfb5bf8 app=db controller.kubernetes.io/hash=7dbbfb5bf8 spec={"template":{"$patch":"replace","metadata":{"labels":{"app":"db"}},"spec":{"containers":[{"image":"i","name":"c"}]}}}
            status statefulset/db availableReplicas=0 collisionCount=0 currentRevision=db-7dbbfb5bf8 observedGeneration=1 replicas=1 updateRevision=db-7dbbfb5bf8
        "#]],
        );
        check(
            &CONTROLLER,
            &format!("{SET}\n pod db-0 owner=db node=n1 ready"),
            expect![[r#"
            create controllerrevision/db-7dbbfb5bf8 app=db controller.kubernetes.io/hash=7dbbfb5bf8 spec={"template":{"$patch":"replace","metadata":{"labels":{"app":"db"}},"spec":{"containers":[{"image":"i","name":"c"}]}}}
            create pod/db-1 app=db apps.kubernetes.io/pod-index=1 controller-revision-hash=db-7dbbfb5bf8 statefulset.kubernetes.io/pod-name=db-1
            status statefulset/db availableReplicas=1 collisionCount=0 currentRevision=db-7dbbfb5bf8 observedGeneration=1 readyReplicas=1 replicas=1 updateRevision=db-7dbbfb5bf8
        "#]],
        );
    }

    #[test]
    fn parallel_pods_come_all_at_once() {
        check(
            &CONTROLLER,
            &format!("{SET} spec.podManagementPolicy=Parallel"),
            expect![[r#"
            create controllerrevision/db-7dbbfb5bf8 app=db controller.kubernetes.io/hash=7dbbfb5bf8 spec={"template":{"$patch":"replace","metadata":{"labels":{"app":"db"}},"spec":{"containers":[{"image":"i","name":"c"}]}}}
            create pod/db-0 app=db apps.kubernetes.io/pod-index=0 controller-revision-hash=db-7dbbfb5bf8 statefulset.kubernetes.io/pod-name=db-0
            create pod/db-1 app=db apps.kubernetes.io/pod-index=1 controller-revision-hash=db-7dbbfb5bf8 statefulset.kubernetes.io/pod-name=db-1
            create pod/db-2 app=db apps.kubernetes.io/pod-index=2 controller-revision-hash=db-7dbbfb5bf8 statefulset.kubernetes.io/pod-name=db-2
            status statefulset/db availableReplicas=0 collisionCount=0 currentRevision=db-7dbbfb5bf8 observedGeneration=1 replicas=0 updateRevision=db-7dbbfb5bf8
        "#]],
        );
    }

    #[test]
    fn scaling_down_begins_at_the_end() {
        check(
            &CONTROLLER,
            "sts db replicas=1\n pod db-0 owner=db node=n1 ready\n pod db-1 owner=db node=n1 ready\n pod db-2 owner=db node=n1 ready",
            expect![[r#"
                create controllerrevision/db-7dbbfb5bf8 app=db controller.kubernetes.io/hash=7dbbfb5bf8 spec={"template":{"$patch":"replace","metadata":{"labels":{"app":"db"}},"spec":{"containers":[{"image":"i","name":"c"}]}}}
                delete pod/db-2
                status statefulset/db availableReplicas=3 collisionCount=0 currentRevision=db-7dbbfb5bf8 observedGeneration=1 readyReplicas=3 replicas=3 updateRevision=db-7dbbfb5bf8
            "#]],
        );
    }

    #[test]
    fn scaling_down_waits_for_healthy_pods_except_the_first_unhealthy() {
        const ONE: &str = "sts db replicas=0\n pod db-0 owner=db node=n1 ready\n pod db-1 owner=db node=n1";
        let deletes = |situation: &str| {
            let set = STATEFUL_SET.key("default", "db");
            testing::plan_of(&CONTROLLER, &set, situation).lines().filter(|line| line.starts_with("delete")).count()
        };
        assert_eq!(deletes(ONE), 1);
        assert_eq!(deletes(&ONE.replace("n1 ready", "n1")), 0);
    }

    #[test]
    fn a_revision_whose_name_is_taken_gets_another() {
        check(
            &CONTROLLER,
            "sts db replicas=0\n controllerrevision db-7dbbfb5bf8 owner=db labels=app:db data={}",
            expect![[r#"
                create controllerrevision/db-7dbbfb5bf9 app=db controller.kubernetes.io/hash=7dbbfb5bf9 spec={"template":{"$patch":"replace","metadata":{"labels":{"app":"db"}},"spec":{"containers":[{"image":"i","name":"c"}]}}}
                status statefulset/db availableReplicas=0 collisionCount=1 currentRevision=db-7dbbfb5bf9 observedGeneration=1 replicas=0 updateRevision=db-7dbbfb5bf9
            "#]],
        );
    }

    /// The steps about claims, pods and events for one replica with a claim, under a retention policy.
    fn claim_steps(replicas: u8, when_deleted: &str, when_scaled: &str, others: &str) -> String {
        let situation = format!(
            r#"sts db replicas={replicas} spec.updateStrategy={{"type":"OnDelete"}} spec.volumeClaimTemplates=[{{"metadata":{{"name":"data"}}}}] spec.persistentVolumeClaimRetentionPolicy={{"whenDeleted":"{when_deleted}","whenScaled":"{when_scaled}"}}
            {others}"#
        );
        let plan = testing::plan_of(&CONTROLLER, &STATEFUL_SET.key("default", "db"), &situation);
        let lines = plan.lines().filter(|line| !line.contains("controllerrevision") && !line.starts_with("status"));
        lines.map(|line| format!("{line}\n")).collect()
    }

    const POD: &str = "pod db-0 owner=db node=n1 ready";

    #[test]
    fn claims_are_owned_as_the_retention_policy_says() {
        let kept = format!("{POD}\npvc data-db-0");
        let set_owned = format!("{POD}\npvc data-db-0 owner=db");
        let set_update = "update persistentvolumeclaim/data-db-0 owner=statefulset/db\n\
                          event statefulset/db Normal SuccessfulUpdate: Update Pod db-0 in StatefulSet db successful\n";
        assert_eq!(claim_steps(1, "Retain", "Delete", &kept), "");
        assert_eq!(claim_steps(1, "Delete", "Delete", &kept), set_update);
        assert_eq!(claim_steps(1, "Delete", "Retain", &set_owned), "");
        assert_eq!(
            claim_steps(1, "Retain", "Retain", &set_owned),
            "update persistentvolumeclaim/data-db-0 app=db\n\
             event statefulset/db Normal SuccessfulUpdate: Update Pod db-0 in StatefulSet db successful\n"
        );
    }

    #[test]
    fn claims_are_deleted_with_a_scaled_down_pod() {
        let kept = format!("{POD}\npvc data-db-0");
        assert_eq!(claim_steps(0, "Delete", "Retain", &format!("{kept} owner=db")), "delete pod/db-0\n");
        assert_eq!(
            claim_steps(0, "Retain", "Delete", &kept),
            "update persistentvolumeclaim/data-db-0 owner=pod/db-0\ndelete pod/db-0\n"
        );
        assert_eq!(claim_steps(0, "Retain", "Delete", "pvc data-db-0"), "");
    }

    #[test]
    fn a_reverted_scale_down_keeps_the_claims_of_waiting_pods() {
        let pods = "pod db-0 owner=db node=n1 phase=Running\n pod db-1 owner=db node=n1 deleting";
        let steps = claim_steps(2, "Retain", "Delete", &format!("{pods}\n pvc data-db-1 owner=db-1"));
        assert_eq!(steps, "update persistentvolumeclaim/data-db-1\n");
    }

    #[test]
    fn claims_that_another_controller_owns_are_left_alone() {
        let foreign = format!("configmap other\n{POD}\npvc data-db-0 owner=other");
        assert_eq!(claim_steps(1, "Delete", "Delete", &foreign), "");
        assert_eq!(claim_steps(0, "Delete", "Delete", &foreign), "delete pod/db-0\n");
        assert_eq!(claim_steps(0, "Delete", "Delete", "configmap other\npvc data-db-0 owner=other labels=app:db"), "");
    }

    #[test]
    fn a_pod_waits_for_claims_that_are_about_to_be_deleted() {
        let earlier =
            r#"pvc data-db-0 metadata.ownerReferences=[{"apiVersion":"v1","kind":"Pod","name":"db-0","uid":"x"}]"#;
        assert_eq!(claim_steps(1, "Retain", "Delete", earlier), "");
        assert_eq!(
            claim_steps(1, "Retain", "Retain", "pvc data-db-0 deleting"),
            "event statefulset/db Warning FailedCreate: \
             create Pod db-0 in StatefulSet db failed error: pvc data-db-0 is being deleted\n"
        );
    }

    #[test]
    fn a_percentage_of_unavailable_pods_is_rounded_down() {
        let set = r#"sts db replicas=3 spec.updateStrategy={"rollingUpdate":{"maxUnavailable":"50%"}}"#;
        let pods: String = (0..3).map(|ordinal| format!("\npod db-{ordinal} owner=db ready")).collect();
        let key = crate::testing::situation(set)[0].key().clone();
        let plan = crate::testing::plan_of(&CONTROLLER, &key, &format!("{set}{pods}"));
        assert_eq!(plan.matches("delete pod/").count(), 1, "{plan}");
    }

    #[test]
    fn claims_are_made_with_their_pod() {
        check(
            &CONTROLLER,
            r#"sts db replicas=1 spec.volumeClaimTemplates=[{"metadata":{"name":"data"},"spec":{"accessModes":["ReadWriteOnce"]}}]"#,
            expect![[r#"
                create controllerrevision/db-7dbbfb5bf8 app=db controller.kubernetes.io/hash=7dbbfb5bf8 spec={"template":{"$patch":"replace","metadata":{"labels":{"app":"db"}},"spec":{"containers":[{"image":"i","name":"c"}]}}}
                create persistentvolumeclaim/data-db-0 app=db
                create pod/db-0 app=db apps.kubernetes.io/pod-index=0 controller-revision-hash=db-7dbbfb5bf8 statefulset.kubernetes.io/pod-name=db-0
                status statefulset/db availableReplicas=0 collisionCount=0 currentRevision=db-7dbbfb5bf8 observedGeneration=1 replicas=0 updateRevision=db-7dbbfb5bf8
            "#]],
        );
    }

    #[test]
    fn a_claim_wakes_the_sets_whose_names_fit() {
        let snap = crate::testing::snapshot(
            r#"
            sts my-db spec.volumeClaimTemplates=[{"metadata":{"name":"a-data"}}]
            sts db spec.volumeClaimTemplates=[{"metadata":{"name":"other"}}]
            pvc a-data-my-db-12
            "#,
        );
        let claim = snap.object(&PERSISTENT_VOLUME_CLAIM.key("default", "a-data-my-db-12")).cloned();
        let woken = claims::users(&snap, &skiff_client::Change { before: None, after: claim });
        assert_eq!(woken, [STATEFUL_SET.key("default", "my-db")]);
    }
}
