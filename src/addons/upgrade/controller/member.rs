//! A node as the controller sees it, and the writes to it.

use crate::request::{Annotation, Phase, Request, Response};
use crate::version::Version;
use skiff_client::{ObjectEvent, ObjectView, Snapshot};
use skiff_controllers::runtime::Plan;
use skiff_object::kind::NODE;
use skiff_object::tree::json;
use skiff_object::view::{Node, Reference};
use skiff_object::{PatchKind, Timestamp, Tree, TreePath};

const SERVER_LABEL: &str = "node-role.kubernetes.io/control-plane";

/// A node that runs skiff.
pub struct Member {
    pub node: ObjectView<Node>,
    pub version: Version,
    /// Includes a request that this reconcile has planned.
    pub request: Option<Request>,
}

impl Member {
    /// Servers first, then by name.
    pub fn all(snap: &Snapshot) -> Vec<Self> {
        let read = |node: ObjectView<Node>| {
            let version = Version::parse(&node.status.node_info.kubelet_version)?;
            Some(Self { version, request: Request::of(node.meta()), node })
        };
        let (mut servers, agents): (Vec<_>, Vec<_>) =
            snap.list::<Node>("").into_iter().filter_map(read).partition(Self::is_server);
        servers.extend(agents);
        servers
    }

    pub fn name(&self) -> &str {
        self.node.name()
    }

    pub(crate) fn is_server(&self) -> bool {
        self.node.meta().label(SERVER_LABEL).is_some()
    }

    pub(crate) fn is_available(&self) -> bool {
        self.request.is_none() && self.node.is_ready()
    }

    /// Writes the request, and cordons or uncordons the node in the same write.
    pub fn send(&mut self, request: Request, plan: &mut Plan) {
        self.write(request.patch(), request.cordoned, plan);
        self.request = Some(request);
    }

    /// Ends the upgrade of this node. It counts as busy until the next reconcile.
    pub fn release(&self, plan: &mut Plan) {
        let (request, response) = (Request::NAME, Response::NAME);
        self.write(json!({"metadata": {"annotations": {request: null, response: null}}}), false, plan);
    }

    /// Answers a drain in place of the node. Otherwise it would go on at any hour, once the pod in its way has ended.
    pub(crate) fn record_failed_drain(&self, error: String, plan: &mut Plan) {
        let is_open =
            |request: &&Request| request.phase == Phase::Drain && request.response(self.node.meta()).is_none();
        if let Some(request) = self.request.as_ref().filter(is_open) {
            self.write(Response { id: request.id(), error: Some(error) }.patch(), request.cordoned, plan);
        }
    }

    /// Withdraws the request, but lets a running installation end first.
    pub fn cancel(&self, now: Timestamp, plan: &mut Plan) {
        let Some(request) = &self.request else { return };
        let response = request.response(self.node.meta());
        let is_installing = request.phase == Phase::Install && response.is_none();
        match request.deadline {
            None if is_installing => (),
            Some(deadline) if is_installing && now < deadline => plan.again_after(deadline.since(now)),
            _ => self.release(plan),
        }

        // The status of a Plan that has changed meanwhile does not show it.
        if let Some(error) = response.and_then(|response| response.error) {
            plan.note(ObjectEvent::warning(Reference::to(&NODE, self.node.object()), "UpgradeFailed", &error));
        }
    }

    fn write(&self, mut patch: Tree, cordoned: bool, plan: &mut Plan) {
        patch.set("metadata.resourceVersion", self.node.object().revision().to_string());
        if cordoned != self.request.as_ref().is_some_and(|old| old.cordoned) {
            patch.set("spec.unschedulable", cordoned);
        }
        plan.patch(&NODE, self.node.key(), PatchKind::Merge, patch);
    }
}
