//! The pod's phase.

use super::containers::{ReportedContainer, Shown};
use crate::pods::plan::restart;
use crate::pods::seen::Exit;
use skiff_pod::spec::{NodePod, Role};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// A container was not started yet.
    Pending,
    /// At least one container is running or will be restarted.
    Running,
    /// All containers succeeded and will not be restarted.
    Succeeded,
    /// All containers exited, at least one failed, and none will be restarted.
    Failed,
}

impl Phase {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "Pending",
            Self::Running => "Running",
            Self::Succeeded => "Succeeded",
            Self::Failed => "Failed",
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        [Self::Pending, Self::Running, Self::Succeeded, Self::Failed].into_iter().find(|phase| phase.as_str() == text)
    }

    pub fn is_terminal(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }
}

/// Computes the phase from container statuses. `is_over`: nothing is restarted. `is_reset`: everything is.
pub fn phase_of(pod: &NodePod, statuses: &[ReportedContainer], is_over: bool, is_reset: bool) -> Phase {
    let restarts = |name: &str, exit: &Exit, code: i32| {
        let of_pod = pod.restart_policy();
        is_reset
            || exit.reason == restart::REASON
            || pod
                .container(name)
                .map_or_else(|| of_pod.restarts(code), |(_, container)| container.restarts(of_pod, code))
    };
    let of_role = |role: Role| statuses.iter().filter(move |one| one.role == role);
    let init = || of_role(Role::Init).filter(|one| !one.is_sidecar);
    let sidecars = || of_role(Role::Init).filter(|one| one.is_sidecar);
    let main = || of_role(Role::Main);

    let main_began = main().any(|one| one.is_running() || one.last_exit().is_some());
    let is_fatal = |name: &str, exit: &Exit| {
        // A pod that has got past an init container is not failed for the memory that it lacked.
        let code = if main_began { exit.code } else { exit.code_of_init() };
        code != 0 && !restarts(name, exit, code)
    };
    let init_failed = init().any(|one| one.last_exit().is_some_and(|exit| is_fatal(&one.name, exit)));
    if init_failed {
        return Phase::Failed;
    }
    let never_ran = |one: &ReportedContainer| matches!(one.now, Shown::Waiting(_)) && one.before.is_none();
    let init_pending = init().any(|one| one.is_running() || never_ran(one))
        || (!main_began && sidecars().any(|one| never_ran(one) || (one.is_running() && !one.is_started)));
    if init_pending || main().any(never_ran) {
        return Phase::Pending;
    }
    if main().chain(sidecars()).any(ReportedContainer::is_running) {
        return Phase::Running;
    }
    let exits = || main().filter_map(|one| Some((&one.name, one.last_exit()?)));
    if exits().next().is_none() {
        return Phase::Pending;
    }
    if !is_over && exits().any(|(name, exit)| restarts(name, exit, exit.code)) {
        return Phase::Running;
    }
    if exits().all(|(_, exit)| exit.code == 0) { Phase::Succeeded } else { Phase::Failed }
}
