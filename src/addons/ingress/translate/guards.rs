//! Which annotations may restrict access. If skiff cannot apply one, ignoring it would expose the application.

use skiff_object::StringMap;

use super::Problem;
use super::annotations::PREFIX;

pub const CONSEQUENCE: &str = "it may restrict access, so all requests get status 503";

/// Parts of names that restrict whatever their value: an empty one is more likely a broken template than a decision.
const ALWAYS: &[&str] = &["auth-", "-source-range", "-snippet", ".middlewares", "router.tls.options"];
/// Parts of names that restrict unless they are switched off.
const UNLESS_OFF: &[&str] = &[
    "auth",
    "jwt",
    "allowlist",
    "allow-list",
    "whitelist",
    "denylist",
    "deny-list",
    "blacklist",
    "modsecurity",
    "owasp",
    "waf",
];
/// Whole names, likewise. Redirects and rewrites keep requests from a backend, or from a part of it.
const NAMES: &[&str] = &[
    "force-ssl-redirect",
    "permanent-redirect",
    "proxy-ssl-verify",
    "rewrite-target",
    "router.entrypoints",
    "router.pathmatcher",
    "router.tls",
    "ssl-passthrough",
    "temporal-redirect",
];
/// Starts of names that look like guards, and only tune something.
const TUNING: &[&str] =
    &["auth-always-set-cookie", "auth-cache-", "auth-keepalive", "limit-", "modsecurity-transaction-id"];

/// Those that their controllers apply to a host, and so to the paths of other Ingresses.
const FOR_WHOLE_HOST: &[&str] = &["/auth-tls-secret", "/server-snippet", "/router.tls.options"];

/// The prefix of early versions of ingress-nginx and Traefik, and those of controllers with similar annotations.
const OTHER_PREFIXES: &[&str] =
    &["ingress.kubernetes.io/", "nginx.org/", "nginx.com/", "haproxy.org/", "haproxy-ingress.github.io/"];

/// Whether an annotation that has no effect has to close its Ingress. `name` has no prefix.
pub fn may_restrict(name: &str, value: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let has = |parts: &[&str]| parts.iter().any(|part| name.contains(part));
    if TUNING.iter().any(|start| name.starts_with(start)) {
        return false;
    }
    has(ALWAYS) || (!is_off(value) && (has(UNLESS_OFF) || NAMES.contains(&name.as_str())))
}

/// The warnings for the annotations of other controllers: for those that are guards, and for the rest.
pub fn of_other_controllers(all: &StringMap) -> (Vec<Problem>, Vec<Problem>) {
    let mut guards = Vec::new();
    let mut rest = Vec::new();
    for (key, value) in all {
        let Some(name) = OTHER_PREFIXES.iter().find_map(|prefix| key.strip_prefix(prefix)) else { continue };
        // Charts repeat an annotation for several controllers. Then the one for ingress-nginx decides.
        if all.contains_key(&format!("{PREFIX}{name}")) {
            continue;
        }

        if !NAMES.contains(&name) && !is_off(value) && may_restrict(name, value) {
            guards.push(Problem("UnsupportedAnnotation", format!("{key} is not supported; {CONSEQUENCE}")));
        } else {
            rest.push(Problem("UnsupportedAnnotation", format!("{key} is not supported")));
        }
    }
    (guards, rest)
}

/// The keys of the annotations that may restrict all paths of the Ingress's hosts.
pub fn for_whole_host(all: &StringMap) -> impl Iterator<Item = &str> {
    let is_for_host = |key: &str| {
        let key = key.to_ascii_lowercase();
        key.contains("ingress.kubernetes.io/") && FOR_WHOLE_HOST.iter().any(|name| key.ends_with(name))
    };
    all.iter().filter(move |(key, value)| is_for_host(key) && !is_off(value)).map(|(key, _)| key)
}

fn is_off(value: &str) -> bool {
    ["", "false", "off", "0"].iter().any(|off| value.trim().eq_ignore_ascii_case(off))
}
