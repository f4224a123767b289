//! Detects exits by polling, for runtimes without containerd's events, such as CRI-O.

use std::collections::HashSet;
use std::time::Duration;

use k8s_cri::v1::{Container, ContainerState, PodSandbox, PodSandboxState};

use skiff_cri::client::Cri;
use skiff_object::StringMap;

/// As in upstream's kubelet.
const PERIOD: Duration = Duration::from_secs(1);

/// Calls `on_exit` with the ID of each container and sandbox that stops or disappears. Never returns.
pub async fn run(cri: &Cri, on_exit: impl Fn(&str)) {
    let (all, mut previous) = (StringMap::new(), Listing::default());
    loop {
        match tokio::try_join!(cri.containers(&all), cri.sandboxes(&all)) {
            Ok((containers, sandboxes)) => {
                let current = Listing::of(containers, sandboxes);
                current.exits_since(&previous).for_each(|id| on_exit(id));
                previous = current;
            }
            Err(error) => tracing::debug!(%error, "cannot list containers"),
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// IDs of containers and sandboxes.
#[derive(Default)]
struct Listing {
    live: HashSet<String>,
    exited: HashSet<String>,
}

impl Listing {
    fn of(containers: Vec<Container>, sandboxes: Vec<PodSandbox>) -> Self {
        let containers = containers.into_iter().map(|it| (it.state() == ContainerState::ContainerExited, it.id));
        let sandboxes = sandboxes.into_iter().map(|it| (it.state() == PodSandboxState::SandboxNotready, it.id));
        let mut listing = Self::default();
        for (has_exited, id) in containers.chain(sandboxes) {
            if has_exited { &mut listing.exited } else { &mut listing.live }.insert(id);
        }
        listing
    }

    fn exits_since<'a>(&'a self, previous: &'a Self) -> impl Iterator<Item = &'a String> {
        let removed = previous.live.difference(&self.live).filter(|id| !self.exited.contains(*id));
        self.exited.difference(&previous.exited).chain(removed)
    }
}

#[cfg(test)]
mod tests {
    use k8s_cri::v1::{ListContainersResponse, ListPodSandboxResponse};
    use prost::Message;

    use super::*;
    use crate::testing::{DEADLINE, TestNode};

    fn listing(running: &[&str], exited: &[&str]) -> Listing {
        let states = [(running, ContainerState::ContainerRunning), (exited, ContainerState::ContainerExited)];
        let containers = states.into_iter().flat_map(|(ids, state)| {
            ids.iter().map(move |id| Container { id: id.to_string(), state: state.into(), ..Container::default() })
        });
        Listing::of(containers.collect(), Vec::new())
    }

    #[test]
    fn each_exit_is_reported_once_even_if_the_container_was_never_seen_running() {
        let previous = listing(&["running", "exits", "removed"], &["old", "collected"]);
        let current = listing(&["running", "new"], &["old", "exits", "brief"]);
        let mut exits: Vec<_> = current.exits_since(&previous).collect();
        exits.sort();
        assert_eq!(exits, ["brief", "exits", "removed"]);
    }

    #[tokio::test]
    async fn the_first_listing_reports_the_containers_and_sandboxes_that_have_stopped() {
        let container =
            |id: &str, state: ContainerState| Container { id: id.into(), state: state.into(), ..Default::default() };
        let sandbox =
            |id: &str, state: PodSandboxState| PodSandbox { id: id.into(), state: state.into(), ..Default::default() };
        let containers =
            vec![container("a", ContainerState::ContainerRunning), container("b", ContainerState::ContainerExited)];
        let items = vec![sandbox("c", PodSandboxState::SandboxReady), sandbox("d", PodSandboxState::SandboxNotready)];
        let containers = ListContainersResponse { containers };
        let sandboxes = ListPodSandboxResponse { items };
        let node = TestNode::new(Vec::new(), move |method, _| match method {
            "ListContainers" => Ok(containers.encode_to_vec()),
            "ListPodSandbox" => Ok(sandboxes.encode_to_vec()),
            _ => Ok(Vec::new()),
        });
        let node = node.await;

        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        let mut exits = Vec::new();
        tokio::select! {
            () = run(&node.ctx.cri, |id| sender.send(id.to_owned()).unwrap()) => (),
            _ = tokio::time::timeout(DEADLINE, receiver.recv_many(&mut exits, 4)) => (),
        }
        exits.sort();
        assert_eq!(exits, ["b", "d"]);
    }
}
