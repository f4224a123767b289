//! Metrics of the whole process, declared with [`metrics!`] where they are updated.
//!
//! A metric registers itself at its first use, so a component that does not run costs nothing.

use std::sync::{Arc, LazyLock, Once};
use std::time::Instant;

use parking_lot::Mutex;

use super::series::{Family, Histogram, Labels, SeriesValue};

/// Upper bounds in seconds for operations that take between a millisecond and minutes.
pub const SECONDS: &[f64] =
    &[0.001, 0.0025, 0.01, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 120.0, 600.0];

type Render = Box<dyn Fn(&mut String) + Send>;

static REGISTERED: Mutex<Vec<(Endpoint, Render)>> = Mutex::new(Vec::new());

/// Whose `/metrics` has a metric.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Endpoint {
    ApiServer,
    Kubelet,
    Both,
}

pub struct Metric<C> {
    endpoint: Endpoint,
    family: LazyLock<Family<C>>,
    registered: Once,
}

/// Observes the time until it is dropped.
pub struct Timer(Arc<Histogram>, Instant);

/// Declares statics: `NAME: Type = "name" [labels] "help";`. A histogram may end in `, bounds`; the default is [`SECONDS`].
#[macro_export]
macro_rules! declare_metrics {
    (@bounds) => { $crate::metrics::SECONDS };
    (@bounds $bounds:expr) => { $bounds };
    ($endpoint:ident: $($vis:vis $id:ident: $kind:ident = $name:literal $labels:tt $help:literal $(, $bounds:expr)?;)*) => {$(
        $vis static $id: $crate::metrics::Metric<$crate::metrics::$kind> =
            $crate::metrics::Metric::new($crate::metrics::Endpoint::$endpoint, || {
                let bounds = $crate::metrics::metrics!(@bounds $($bounds)?);
                $crate::metrics::Family::with_bounds($name, $help, &$labels, bounds)
            });
    )*};
}

impl<C: SeriesValue> Metric<C> {
    pub const fn new(endpoint: Endpoint, family: fn() -> Family<C>) -> Self {
        Self { endpoint, family: LazyLock::new(family), registered: Once::new() }
    }

    /// The series with these label values.
    pub fn with(&'static self, values: &[&str]) -> Arc<C> {
        self.registered.call_once(|| {
            let render: Render = Box::new(|page| self.family.render(page));
            REGISTERED.lock().push((self.endpoint, render));
        });
        self.family.with(values)
    }

    /// See [`Family::retain`].
    pub fn retain(&self, keep: &dyn Fn(Labels<'_>) -> bool) {
        self.family.retain(keep);
    }
}

impl Metric<Histogram> {
    pub fn timer(&'static self, values: &[&str]) -> Timer {
        Timer(self.with(values), Instant::now())
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        self.0.observe(self.1.elapsed());
    }
}

/// Writes the endpoint's metrics and the resource usage of the process.
pub fn render(endpoint: Endpoint, page: &mut String) {
    super::process::render(page);
    render_only(endpoint, page);
    render_only(Endpoint::Both, page);
}

/// Without the metrics that every process has. For a child, whose page becomes a part of its parent's.
pub fn render_only(endpoint: Endpoint, page: &mut String) {
    let registered = REGISTERED.lock();
    registered.iter().filter(|(at, _)| *at == endpoint).for_each(|(_, render)| render(page));
}
