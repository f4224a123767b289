//! Validation of resource names (`cpu`, `memory`, `example.com/gpu`) and quantities.

use std::collections::BTreeSet;

use skiff_object::field::FieldErrors;
use skiff_object::quantity::Quantity;
use skiff_object::tree::Tree;

use super::check::Field;
use skiff_object::names;

pub const HUGE_PAGES: &str = "hugepages-";

const CONTAINER: &[&str] = &["cpu", "memory", "ephemeral-storage"];
const QUOTA: &[&str] = &[
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.storage",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "persistentvolumeclaims",
    "configmaps",
    "services.nodeports",
    "services.loadbalancers",
];
/// Resources with integer quantities.
const WHOLE: &[&str] = &[
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];

/// Parses a decoded quantity; anything else is zero.
pub fn amount(value: &Tree) -> Quantity {
    value.as_str().and_then(|text| Quantity::parse(text).ok()).unwrap_or(Quantity::ZERO)
}

pub fn is_huge_page(name: &str) -> bool {
    name.starts_with(HUGE_PAGES)
}

/// Whether a resource is native: without a prefix, or with one that contains `kubernetes.io`.
pub fn is_native(name: &str) -> bool {
    name.split_once('/').is_none_or(|(prefix, _)| prefix.contains("kubernetes.io"))
}

pub fn is_extended(name: &str) -> bool {
    !is_native(name)
        && !name.starts_with("requests.")
        && names::is_qualified_name(&format!("requests.{name}")).is_empty()
}

pub fn is_whole(name: &str) -> bool {
    WHOLE.contains(&name) || is_extended(name)
}

/// Whether a resource can be overcommitted: requests may be lower than limits.
pub fn may_overcommit(name: &str) -> bool {
    is_native(name) && !is_huge_page(name)
}

fn is_standard(name: &str) -> bool {
    QUOTA.contains(&name) || name == "storage" || is_huge_page(name) || name.starts_with("requests.hugepages-")
}

/// Validates a resource name.
pub fn check_name(name: &str, path: &str, errors: &mut FieldErrors) -> bool {
    let messages = names::is_qualified_name(name);
    let well_formed = messages.is_empty();
    for message in messages {
        errors.invalid(path, name, message);
    }
    if well_formed && !name.contains('/') && !is_standard(name) {
        errors.invalid(path, name, "must be a standard resource type or fully qualified");
        return false;
    }
    well_formed
}

/// Validates the name of a container resource.
pub fn check_container_name(name: &str, path: &str, errors: &mut FieldErrors) {
    check_name(name, path, errors);
    if !name.contains('/') {
        if !CONTAINER.contains(&name) && !is_huge_page(name) {
            errors.invalid(path, name, "must be a standard resource for containers");
        }
    } else if !is_native(name) && !is_extended(name) {
        errors.invalid(path, name, "doesn't follow extended resource name standard");
    }
}

/// Validates the name of a pod-level resource.
pub fn check_pod_name(name: &str, path: &str, errors: &mut FieldErrors) {
    if check_name(name, path, errors) && !matches!(name, "cpu" | "memory") && !is_huge_page(name) {
        errors.not_supported(path, name, &["cpu", HUGE_PAGES, "memory"]);
    }
}

/// Validates the name of a resource in a quota.
pub fn check_quota_name(name: &str, path: &str, errors: &mut FieldErrors) {
    check_name(name, path, errors);
    let huge = is_huge_page(name) || name.starts_with("requests.hugepages-");
    if !name.contains('/') && !QUOTA.contains(&name) && !huge {
        errors.invalid(path, name, "must be a standard resource for quota");
    }
}

/// Validates the quantity of a resource: not negative, and an integer for some resources.
pub fn check_amount(name: &str, place: &Field, errors: &mut FieldErrors) {
    let quantity = amount(place.value);
    check_not_negative(place, errors);
    if is_whole(name) && !quantity.is_whole() {
        errors.invalid(&*place.path, place.str(), "must be an integer");
    }
}

pub fn check_not_negative(place: &Field, errors: &mut FieldErrors) {
    if amount(place.value).is_negative() {
        errors.invalid(&*place.path, place.str(), "must be greater than or equal to 0");
    }
}

/// Like [`check_not_negative`], with upstream's message for storage.
pub fn check_basic(place: &Field, errors: &mut FieldErrors) {
    let quantity = amount(place.value);
    if quantity.is_negative() {
        errors.invalid(&*place.path, quantity.value(), "must be a valid resource quantity");
    }
}

pub fn check_positive(place: &Field, errors: &mut FieldErrors) {
    let quantity = amount(place.value);
    if quantity.is_negative() || quantity.is_zero() {
        errors.invalid(&*place.path, place.str(), "must be greater than zero");
    }
}

fn check_huge_page(name: &str, place: &Field, errors: &mut FieldErrors) {
    let page = name.strip_prefix(HUGE_PAGES).and_then(|size| Quantity::parse(size).ok()).map_or(0, |q| q.value());
    let quantity = amount(place.value);
    if page <= 0 || quantity.is_negative() || quantity.value() % page != 0 {
        errors.invalid(
            &*place.path,
            place.str(),
            format!("{} is not positive integer multiple of {name}", place.str()),
        );
    }
}

/// Validates limits, requests and claims of a container or pod.
pub fn check_requirements(
    place: &Field,
    check_name: fn(&str, &str, &mut FieldErrors),
    claims: &BTreeSet<&str>,
    errors: &mut FieldErrors,
) {
    let (limits, requests) = (place.child("limits"), place.child("requests"));
    for (name, limit) in limits.entries() {
        check_name(name, &limit.path, errors);
        check_amount(name, &limit, errors);
        if is_huge_page(name) {
            check_huge_page(name, &limit, errors);
        }
    }
    for (name, request) in requests.entries() {
        check_name(name, &request.path, errors);
        check_amount(name, &request, errors);
        check_against_limit(name, &request, &limits, &requests, errors);
        if is_huge_page(name) {
            check_huge_page(name, &request, errors);
        }
    }
    let any = |wanted: fn(&str) -> bool| limits.entries().chain(requests.entries()).any(|(name, _)| wanted(name));
    if any(is_huge_page) && !any(|name| matches!(name, "cpu" | "memory")) {
        place.forbidden(errors, "HugePages require cpu or memory");
    }
    check_claims(&place.child("claims"), claims, errors);
}

fn check_against_limit(name: &str, request: &Field, limits: &Field, requests: &Field, errors: &mut FieldErrors) {
    let limit = limits.key(name);
    let (wanted, allowed) = (amount(request.value), amount(limit.value));
    let message = match (limit.exists(), may_overcommit(name)) {
        (true, false) if wanted != allowed => "equal to",
        (true, _) if wanted > allowed => "less than or equal to",
        (false, false) => return limits.required(errors, "Limit must be set for non overcommitable resources"),
        _ => return,
    };
    errors.invalid(&*requests.path, request.str(), format!("must be {message} {name} limit of {}", limit.str()));
}

fn check_claims(claims: &Field, known: &BTreeSet<&str>, errors: &mut FieldErrors) {
    let mut used: BTreeSet<String> = BTreeSet::new();
    for claim in claims.items() {
        let (name, request) = (claim.text("name"), claim.text("request"));
        if name.is_empty() {
            claim.required(errors, "");
            continue;
        }
        if used.contains(name) {
            errors.duplicate(&*claim.path, name);
        } else {
            let key = if request.is_empty() { name.to_owned() } else { format!("{name}/{request}") };
            if !request.is_empty() {
                claim.child("request").format(errors, names::is_dns1123_label(request));
            }
            let prefix = format!("{name}/");
            let taken =
                request.is_empty() && used.range(prefix.clone()..).next().is_some_and(|key| key.starts_with(&prefix));
            if used.contains(&key) || taken {
                errors.duplicate(&*claim.path, &*key);
            }
            used.insert(key);
        }
        // Each of these errors lists all claims.
        if !known.contains(name) && !errors.is_full() {
            let list: Vec<&str> = known.iter().copied().collect();
            let tail = if list.is_empty() { " which is empty".into() } else { format!(": {}", list.join(", ")) };
            errors.push(
                skiff_object::field::ErrorType::NotFound,
                &*claim.path,
                format!("must be one of the names in pod.spec.resourceClaims{tail}"),
                Some(name.into()),
            );
        }
    }
}
