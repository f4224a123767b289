//! `/healthz`, `/livez` and `/readyz`: named checks, together or one by one.
//!
//! One-time startup work is in [`super::post_start_hooks`].
//!
//! Checks run on every request and must not block. Failure reasons are logged and withheld from the response, which is
//! public.

use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;

use skiff_object::Quoted;

use super::slis::Slis;

/// A health endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Page {
    Health,
    Live,
    Ready,
}

impl Page {
    pub(crate) const EVERY: &'static [Self] = &[Self::Health, Self::Live, Self::Ready];
    const ALL: [(&'static str, Self); 3] = [("healthz", Self::Health), ("livez", Self::Live), ("readyz", Self::Ready)];

    fn name(self) -> &'static str {
        Self::ALL.iter().find(|(_, page)| *page == self).map_or("", |(name, _)| name)
    }
}

/// A check function.
pub type Probe = Box<dyn Fn() -> Result<(), String> + Send + Sync>;

struct Check {
    name: &'static str,
    /// Excludes `/livez` if a restart would not help.
    pages: &'static [Page],
    probe: Probe,
}

impl Check {
    fn is_of(&self, page: Page) -> bool {
        self.pages.contains(&page)
    }
}

/// The check that fails during shutdown.
const STOPPING: &str = "shutdown";

/// The health checks in registration order, followed by the shutdown check.
pub struct Health {
    checks: RwLock<Vec<Check>>,
    is_stopping: AtomicBool,
    /// Metrics of the check results.
    pub slis: Slis,
}

/// The response of a health endpoint.
#[derive(Debug, PartialEq, Eq)]
pub struct HealthResponse {
    pub code: u16,
    pub text: String,
}

impl Default for Health {
    fn default() -> Self {
        let health = Self { checks: RwLock::default(), is_stopping: AtomicBool::new(false), slis: Slis::default() };
        health.add("ping", Page::EVERY, Box::new(|| Ok(())));
        health.add("log", Page::EVERY, Box::new(|| Ok(())));
        health
    }
}

impl Health {
    pub fn add(&self, name: &'static str, pages: &'static [Page], probe: Probe) {
        let mut checks = self.checks.write();
        checks.push(Check { name, pages, probe });
    }

    /// Serves `path`, such as `/readyz` or `/livez/ping`. Returns `None` for other paths.
    pub fn answer(&self, path: &str, verbose: bool, exclude: &[&str]) -> Option<HealthResponse> {
        let mut steps = path.strip_prefix('/')?.splitn(2, '/');
        let first = steps.next()?;
        let page = Page::ALL.iter().find(|(name, _)| *name == first)?.1;
        let only = steps.next().filter(|name| !name.is_empty());
        Some(
            self.run_checks(page, only, verbose, exclude, &|check, passes| {
                self.slis.observe(check, page.name(), passes)
            }),
        )
    }

    /// Whether every check of readiness passes.
    pub fn is_ready(&self) -> bool {
        self.run_checks(Page::Ready, None, false, &[], &|_, _| ()).code == 200
    }

    /// Every path that [`Self::answer`] knows.
    pub fn paths(&self) -> Vec<String> {
        let checks = self.checks.read();
        let mut paths = vec![format!("/{}/{STOPPING}", Page::Ready.name())];
        for (name, page) in Page::ALL {
            paths.push(format!("/{name}"));
            let of_page = checks.iter().filter(|check| check.is_of(page));
            paths.extend(of_page.map(|check| format!("/{name}/{}", check.name)));
        }
        paths
    }

    /// Fails readiness from now on, so that no new clients are routed here.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }

    fn run_checks(
        &self,
        page: Page,
        only: Option<&str>,
        verbose: bool,
        exclude: &[&str],
        observe: &dyn Fn(&str, bool),
    ) -> HealthResponse {
        let checks = self.checks.read();
        let stopping = || match self.is_stopping.load(Ordering::Acquire) {
            true => Err("process is shutting down".to_owned()),
            false => Ok(()),
        };
        let of_page = checks.iter().filter(|check| check.is_of(page));
        let mut asked: Vec<(&str, &dyn Fn() -> Result<(), String>)> =
            of_page.map(|check| (check.name, &*check.probe as &dyn Fn() -> Result<(), String>)).collect();
        if page == Page::Ready {
            asked.push((STOPPING, &stopping));
        }
        if let Some(only) = only {
            return one(asked.iter().find(|(name, _)| *name == only), page);
        }
        let mut text = String::new();
        let mut failed = false;
        for (name, probe) in &asked {
            if exclude.contains(name) {
                let _ = writeln!(text, "[+]{name} excluded: ok");
                continue;
            }
            let found = probe();
            observe(name, found.is_ok());
            match found {
                Ok(()) => {
                    let _ = writeln!(text, "[+]{name} ok");
                }
                Err(why) => {
                    tracing::warn!(check = name, page = page.name(), %why, "health check failed");
                    let _ = writeln!(text, "[-]{name} failed: reason withheld");
                    failed = true;
                }
            }
        }
        let unknown: Vec<String> = exclude
            .iter()
            .filter(|name| !asked.iter().any(|(known, _)| known == *name))
            .map(|name| Quoted(name).to_string())
            .collect();
        if !unknown.is_empty() {
            let names = unknown.join(",");
            let _ = writeln!(text, "warn: some health checks cannot be excluded: no matches for {names}");
        }
        let page = page.name();
        match failed {
            true => HealthResponse { code: 500, text: format!("{text}{page} check failed\n") },
            false if verbose => HealthResponse { code: 200, text: format!("{text}{page} check passed\n") },
            false => HealthResponse { code: 200, text: "ok".into() },
        }
    }
}

/// Serves a single check. This path requires authorization, so it shows the failure reason.
fn one(check: Option<&(&str, &dyn Fn() -> Result<(), String>)>, page: Page) -> HealthResponse {
    let Some((name, probe)) = check else { return HealthResponse { code: 404, text: "404 page not found\n".into() } };
    match probe() {
        Ok(()) => HealthResponse { code: 200, text: "ok".into() },
        Err(why) => {
            tracing::warn!(check = name, page = page.name(), %why, "health check failed");
            HealthResponse { code: 500, text: format!("internal server error: {why}\n") }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_check_fails_its_endpoints_unless_excluded() {
        let health = Health::default();
        health.add("etcd", &[Page::Health, Page::Ready], Box::new(|| Err("disk on fire".into())));
        assert_eq!(health.answer("/livez", false, &[]), Some(HealthResponse { code: 200, text: "ok".into() }));
        let ready = health.answer("/readyz", false, &[]).unwrap();
        assert_eq!(
            ready.text,
            "[+]ping ok\n[+]log ok\n[-]etcd failed: reason withheld\n[+]shutdown ok\nreadyz check failed\n"
        );
        assert_eq!(health.answer("/readyz/etcd", false, &[]).unwrap().text, "internal server error: disk on fire\n");
        assert_eq!(health.answer("/readyz", false, &["etcd"]).unwrap().code, 200);
        assert_eq!(health.answer("/readyz/ping", true, &[]).unwrap().text, "ok");
        assert_eq!(health.answer("/healthz/nope", false, &[]).unwrap().code, 404);
        assert_eq!(health.answer("/version", false, &[]), None);
    }

    #[test]
    fn a_stopping_server_is_live_but_not_ready() {
        let health = Health::default();
        health.stop();
        assert_eq!(health.answer("/livez", false, &[]).unwrap().code, 200);
        let text = health.answer("/readyz", false, &["ping", "nothing"]).unwrap().text;
        let expected = "[+]ping excluded: ok\n[+]log ok\n[-]shutdown failed: reason withheld\n\
            warn: some health checks cannot be excluded: no matches for \"nothing\"\nreadyz check failed\n";
        assert_eq!(text, expected);
    }
}
