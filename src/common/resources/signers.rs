//! Validation of signer names, and of the names of trust bundles.

use skiff_object::field::FieldErrors;
use skiff_object::quote::Quoted;

use super::check::Field;
use skiff_object::names;

/// `domain/path`, such as `kubernetes.io/kube-apiserver-client`.
pub fn check_name(signer: &Field, errors: &mut FieldErrors) {
    const FORM: &str = "must be a fully qualified domain and path of the form 'example.com/signer-name'";
    let text = signer.str();
    if text.is_empty() {
        return signer.required(errors, "");
    }
    let (Some((domain, path)), true) = (text.split_once('/'), text.matches('/').count() == 1) else {
        return signer.invalid_text(errors, FORM);
    };
    if domain.len() > 253 {
        errors.too_long(&*signer.path, 253);
    }
    type Format = fn(&str) -> Vec<String>;
    let check = |part: &str, format: Format, errors: &mut FieldErrors| {
        // Only the first invalid label is reported.
        let wrong = part.split('.').find(|label| !format(label).is_empty());
        for message in wrong.into_iter().flat_map(format) {
            let label = Quoted(wrong.unwrap_or_default());
            errors.invalid(&*signer.path, part, format!("validating label {label}: {message}"));
        }
    };
    check(domain, names::is_dns1123_label, errors);
    if !domain.contains('.') {
        errors.invalid(&*signer.path, domain, "should be a domain with at least two segments separated by dots");
    }
    check(path, names::is_dns1123_subdomain, errors);
    let max = 253 + 1 + 63 + 1 + 253;
    if text.len() > max {
        errors.too_long(&*signer.path, max);
    }
}

/// The signer in the name of a trust bundle: `example.com:signer:name`.
pub fn signer_of_bundle(name: &str) -> Option<String> {
    let (prefix, _) = name.rsplit_once(':')?;
    Some(prefix.replace(':', "/"))
}

/// Validates the name of a trust bundle with or without a signer.
pub fn bundle_name(name: &str, signer: Option<String>) -> Vec<String> {
    let Some(signer) = signer else {
        if name.contains(':') {
            return vec!["ClusterTrustBundle without signer name must not have \":\" in its name".into()];
        }
        return names::is_dns1123_subdomain(name);
    };
    let prefix = format!("{}:", signer.replace('/', ":"));
    match name.strip_prefix(&prefix) {
        Some(rest) => names::is_dns1123_subdomain(rest),
        None => vec![format!("ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}")],
    }
}
