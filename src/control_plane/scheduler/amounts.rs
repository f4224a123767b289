//! Resource amounts and pod requests.

use std::collections::BTreeMap;

use serde::Deserialize;

use skiff_client::ObjectView;
use skiff_object::quantity::Quantity;
use skiff_object::view::{self, Container, Pod, PodSpec, Resources};

/// CPU in millicores, memory and storage in bytes, everything else in whole units.
///
/// A request may have any 64-bit value, so sums need more.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Amounts {
    pub cpu_millis: i128,
    pub memory: i128,
    pub storage: i128,
    pub others: BTreeMap<String, i128>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resource {
    Cpu,
    Memory,
    Storage,
    Other(String),
}

/// What a pod takes of its node.
pub struct Requests {
    pub stated: Amounts,
    /// With defaults for containers without requests.
    pub assumed: Amounts,
}

/// The resources that the kubelet reports for a pod or a container. They differ from the spec during a resize.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Reported {
    name: String,
    resources: Option<Resources>,
    allocated_resources: Option<view::Amounts>,
    container_statuses: Option<Vec<Reported>>,
    init_container_statuses: Option<Vec<Reported>>,
    #[serde(skip)]
    is_infeasible: bool,
}

/// The default requests for scoring a container that has none.
const ASSUMED_CPU_MILLIS: i128 = 100;
const ASSUMED_MEMORY: i128 = 200 * 1024 * 1024;

impl Resource {
    pub fn named(name: &str) -> Self {
        match name {
            "cpu" => Self::Cpu,
            "memory" => Self::Memory,
            "ephemeral-storage" => Self::Storage,
            other => Self::Other(other.to_owned()),
        }
    }
}

impl Amounts {
    pub fn of(amounts: &view::Amounts) -> Self {
        let mut sum = Self::default();
        for (name, text) in amounts {
            let Ok(quantity) = Quantity::parse(text) else { continue };
            match name {
                "cpu" => sum.cpu_millis = quantity.millis().into(),
                "memory" => sum.memory = quantity.value().into(),
                "ephemeral-storage" => sum.storage = quantity.value().into(),
                "pods" => (),
                other => drop(sum.others.insert(other.to_owned(), quantity.value().into())),
            }
        }
        sum
    }

    /// Saturates.
    #[inline]
    pub fn get(&self, resource: &Resource) -> i64 {
        let amount = match resource {
            Resource::Cpu => self.cpu_millis,
            Resource::Memory => self.memory,
            Resource::Storage => self.storage,
            Resource::Other(name) => self.other(name),
        };
        i64::try_from(amount).unwrap_or(i64::MAX)
    }

    pub fn other(&self, name: &str) -> i128 {
        self.others.get(name).copied().unwrap_or(0)
    }

    /// Whether it has more of any resource.
    pub(crate) fn exceeds(&self, other: &Self) -> bool {
        self.cpu_millis > other.cpu_millis
            || self.memory > other.memory
            || self.storage > other.storage
            || self.others.iter().any(|(name, amount)| *amount > other.other(name))
    }

    pub fn add(&mut self, other: &Self) {
        self.cpu_millis += other.cpu_millis;
        self.memory += other.memory;
        self.storage += other.storage;
        for (name, amount) in &other.others {
            *self.others.entry(name.clone()).or_default() += amount;
        }
    }

    pub(crate) fn subtract(&mut self, other: &Self) {
        self.cpu_millis -= other.cpu_millis;
        self.memory -= other.memory;
        self.storage -= other.storage;
        for (name, amount) in &other.others {
            *self.others.entry(name.clone()).or_default() -= amount;
        }
    }

    fn at_least(&mut self, other: &Self) {
        self.cpu_millis = self.cpu_millis.max(other.cpu_millis);
        self.memory = self.memory.max(other.memory);
        self.storage = self.storage.max(other.storage);
        for (name, amount) in &other.others {
            let entry = self.others.entry(name.clone()).or_default();
            *entry = (*entry).max(*amount);
        }
    }
}

impl Requests {
    pub fn of(pod: &ObjectView<Pod>) -> Self {
        Self::new(&pod.spec, &Reported::of(pod))
    }

    fn new(spec: &PodSpec, status: &Reported) -> Self {
        let pod_level = spec.resources.as_ref().map(|it| &it.requests).filter(|requests| !requests.is_empty());
        let states = |container: &Container, name: &str| {
            status.of_container(container, spec).any(|requests| requests.contains_key(name))
        };
        // With requests for the whole pod, a default applies only if no container states the resource.
        let lacks = |container: &Container, name: &str| match pod_level {
            Some(_) => !spec.containers.iter().chain(&spec.init_containers).any(|other| states(other, name)),
            None => !states(container, name),
        };
        let stated = |container: &Container| largest(status.of_container(container, spec));
        let assumed = |container: &Container| {
            let mut amounts = stated(container);
            if lacks(container, "cpu") {
                amounts.cpu_millis = ASSUMED_CPU_MILLIS;
            }
            if lacks(container, "memory") {
                amounts.memory = ASSUMED_MEMORY;
            }
            amounts
        };

        let finish = |mut sum: Amounts| {
            if let Some(requests) = pod_level {
                let whole = largest(status.counted(requests, Some(status)));
                if requests.contains_key("cpu") {
                    sum.cpu_millis = whole.cpu_millis;
                }
                if requests.contains_key("memory") {
                    sum.memory = whole.memory;
                }
                sum.others.extend(whole.others.into_iter().filter(|(name, _)| requests.contains_key(name)));
            }
            sum.add(&Amounts::of(&spec.overhead));
            sum
        };
        Self { stated: finish(total(spec, stated)), assumed: finish(total(spec, assumed)) }
    }
}

impl Reported {
    fn of(pod: &ObjectView<Pod>) -> Self {
        #[derive(Deserialize)]
        struct WithStatus {
            status: Reported,
        }

        if pod.status.container_statuses.is_empty() && pod.status.init_container_statuses.is_empty() {
            return Self::default();
        }
        // The shared view leaves these fields out. The API has validated them.
        let status = serde_json::from_slice(&pod.object().bytes()).map(|it: WithStatus| it.status).unwrap_or_default();
        let is_infeasible = pod.condition("PodResizePending").is_some_and(|it| it.reason == "Infeasible");
        Self { is_infeasible, ..status }
    }

    fn of_container<'a>(&'a self, container: &'a Container, spec: &PodSpec) -> impl Iterator<Item = &'a view::Amounts> {
        let mut statuses = self.container_statuses.iter().chain(&self.init_container_statuses).flatten();
        let can_resize = || container.is_sidecar() || spec.init_containers.iter().all(|it| it.name != container.name);
        let status = statuses.find(|status| status.name == container.name).filter(|_| can_resize());
        self.counted(&container.resources.requests, status)
    }

    /// The requests that take room: those in force, allocated and wanted. An infeasible resize will never take any.
    fn counted<'a>(
        &self,
        wanted: &'a view::Amounts,
        status: Option<&'a Self>,
    ) -> impl Iterator<Item = &'a view::Amounts> + use<'a> {
        let in_force = status.and_then(|status| Some(&status.resources.as_ref()?.requests));
        let allocated = in_force.and(status).and_then(|status| status.allocated_resources.as_ref());
        let wanted = (in_force.is_none() || !self.is_infeasible).then_some(wanted);
        // Outside of a resize they are equal, and are parsed once.
        let others = allocated.into_iter().chain(wanted).filter(move |other| Some(*other) != in_force);
        in_force.into_iter().chain(others)
    }
}

fn largest<'a>(all: impl Iterator<Item = &'a view::Amounts>) -> Amounts {
    let mut largest = Amounts::default();
    all.for_each(|amounts| largest.at_least(&Amounts::of(amounts)));
    largest
}

/// The larger of all containers plus sidecars, and the largest init container plus the sidecars before it.
fn total(spec: &PodSpec, of: impl Fn(&Container) -> Amounts) -> Amounts {
    let mut sum = Amounts::default();
    spec.containers.iter().for_each(|container| sum.add(&of(container)));
    let (mut sidecars, mut peak) = (Amounts::default(), Amounts::default());
    for container in &spec.init_containers {
        let mut beside = of(container);
        beside.add(&sidecars);
        peak.at_least(&beside);
        if container.is_sidecar() {
            sidecars.add(&of(container));
        }
    }
    sum.add(&sidecars);
    sum.at_least(&peak);
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests(spec: &PodSpec) -> Amounts {
        Requests::new(spec, &Reported::default()).stated
    }

    #[test]
    fn the_sum_of_huge_requests_is_not_negative() {
        let container = r#"{"resources": {"requests": {"memory": "4Ei"}}}"#;
        let spec: PodSpec = serde_json::from_str(&format!(r#"{{"containers": [{container}, {container}]}}"#)).unwrap();
        assert_eq!(requests(&spec).memory, 1 << 63);
    }

    #[test]
    fn init_containers_count_beside_the_sidecars_before_them() {
        let spec: PodSpec = serde_json::from_str(
            r#"{
                "containers": [{"resources": {"requests": {"cpu": "1"}}}],
                "initContainers": [
                    {"resources": {"requests": {"cpu": "500m"}}, "restartPolicy": "Always"},
                    {"resources": {"requests": {"cpu": "3"}}}
                ],
                "overhead": {"cpu": "10m"}
            }"#,
        )
        .unwrap();
        assert_eq!(requests(&spec).cpu_millis, 3510);
    }
}
