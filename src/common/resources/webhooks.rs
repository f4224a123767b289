//! Client configuration of webhooks: a URL or a Service.

use crate::check::Field;
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::quote::Quoted;
use skiff_object::tree::{Tree, TreePath};

/// Sets the default port of a service reference, 443.
pub fn default_client(config: &mut Tree) {
    if config.has("service") {
        config.set_default("service.port", 443);
    }
}

/// Validates that exactly one of `url` and `service` is set.
pub fn check_client(config: &Field, errors: &mut FieldErrors) {
    match (config.has("url"), config.has("service")) {
        (true, false) => check_url(&config.child("url"), errors),
        (false, true) => check_service(&config.child("service"), errors),
        _ => config.required(errors, "exactly one of url or service is required"),
    }
}

fn check_url(url: &Field, errors: &mut FieldErrors) {
    const FORM: &str = "; desired format: https://host[/path]";
    if let Some(why) = parse_error(url.str()) {
        let why = format!("url must be a valid URL: parse {}: {why}{FORM}", Quoted(url.str()));
        return url.required(errors, &why);
    }
    let (rest, fragment) = url.str().split_once('#').unwrap_or((url.str(), ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (scheme, rest) = match rest.split_once(':') {
        Some((scheme, rest)) if scheme.bytes().all(|c| c.is_ascii_alphanumeric() || b"+-.".contains(&c)) => {
            (scheme, rest)
        }
        _ => ("", rest),
    };
    let authority = rest.strip_prefix("//").unwrap_or("").split('/').next().unwrap_or("");
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let path = &*url.path;
    if !scheme.eq_ignore_ascii_case("https") {
        errors.invalid(path, scheme, format!("'https' is the only allowed URL scheme{FORM}"));
    }
    if host.is_empty() {
        errors.invalid(path, "", format!("host must be specified{FORM}"));
    }
    if authority.contains('@') {
        errors.invalid(path, user, "user information is not permitted in the URL");
    }
    if !fragment.is_empty() {
        errors.invalid(path, fragment, "fragments are not permitted in the URL");
    }
    if !query.is_empty() {
        errors.invalid(path, query, "query parameters are not permitted in the URL");
    }
}

/// The error of Go's URL parser, if any.
fn parse_error(text: &str) -> Option<String> {
    if text.chars().any(|c| c.is_ascii_control()) {
        return Some("net/url: invalid control character in URL".into());
    }
    let (rest, _) = text.split_once('#').unwrap_or((text, ""));
    let (rest, _) = rest.split_once('?').unwrap_or((rest, ""));
    if rest.starts_with(':') {
        return Some("missing protocol scheme".into());
    }
    let escapes = rest.match_indices('%').map(|(at, _)| &rest[at..]);
    let is_escape = |text: &&str| text.as_bytes().get(1..3).is_some_and(|hex| hex.iter().all(u8::is_ascii_hexdigit));
    let wrong = escapes.into_iter().find(|text| !is_escape(text))?;
    let shown: String = wrong.chars().take(3).collect();
    Some(format!("invalid URL escape {}", Quoted(&shown)))
}

pub fn check_service(service: &Field, errors: &mut FieldErrors) {
    // Upstream shows the other value here.
    for (field, told) in [("namespace", "name"), ("name", "namespace")] {
        if service.text(field).is_empty() {
            errors.required(service.path_to(told), "");
        }
    }
    check_port(&service.child("port"), errors);
    let path = service.child("path");
    match path.str() {
        "" | "/" => {}
        "//" => path.invalid(errors, "segment[0] may not be empty"),
        text => {
            if !text.starts_with('/') {
                path.invalid(errors, "must start with a '/'");
            }
            let inner = String::from_utf8_lossy(&text.as_bytes()[1..]);
            for (i, step) in inner.strip_suffix('/').unwrap_or(&inner).split('/').enumerate() {
                if step.is_empty() {
                    path.invalid(errors, format!("segment[{i}] may not be empty"));
                    continue;
                }
                for message in names::is_dns1123_subdomain(step) {
                    path.invalid(errors, format!("segment[{i}]: {message}"));
                }
            }
        }
    }
}

pub fn check_port(port: &Field, errors: &mut FieldErrors) {
    let number = port.int().unwrap_or_default();
    let messages = names::is_port_number(number);
    if !messages.is_empty() {
        errors.invalid(&*port.path, number, format!("port is not valid: {}", messages.join(", ")));
    }
}
