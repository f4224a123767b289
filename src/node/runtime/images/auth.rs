//! Registry credentials from `imagePullSecrets`. Pure.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use k8s_cri::v1::AuthConfig;
use serde::Serialize;
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::records::SecretRef;
use super::reference::Reference;
use skiff_base::hex::hex;
use skiff_pod::sources::Entries;
use skiff_pod::sources::PullSecret;

/// A registry credential and the secret it comes from.
#[derive(Clone, Debug)]
pub struct Credential {
    pub config: AuthConfig,
    /// `None` if it is the node's.
    pub secret: Option<SecretRef>,
}

#[derive(Clone, Default, Serialize)]
struct Entry {
    username: String,
    password: String,
    /// `user:password` in base64. It replaces the fields above.
    auth: String,
    identitytoken: String,
    registrytoken: String,
}

/// The credentials that match `image`, the most specific first.
pub fn matching(image: &str, secrets: &[PullSecret]) -> Vec<Credential> {
    let credentials = secrets.iter().flat_map(|secret| {
        entries(&secret.entries).into_iter().map(|(place, entry)| {
            (place, Credential { secret: Some(reference(secret, &entry)), config: to_config(entry) })
        })
    });
    closest_first(image, credentials)
}

/// The credentials whose keys match `image`.
pub(crate) fn closest_first(image: &str, credentials: impl Iterator<Item = (String, Credential)>) -> Vec<Credential> {
    let mut found: Vec<_> = credentials.filter(|(place, _)| is_for(place, image)).collect();
    found.sort_by_key(|(place, _)| {
        let (host, prefix) = split_place(place);
        std::cmp::Reverse((prefix.len(), !host.contains('*')))
    });
    found.into_iter().map(|(_, credential)| credential).collect()
}

/// Whether a key such as `*.example.com/team` matches `image`.
pub(crate) fn is_for(place: &str, image: &str) -> bool {
    let full = Reference::parse(image);
    let (host, prefix) = split_place(place);
    // For Docker Hub, a key may name `web` with or without `library/`.
    host_matches(host, &full.registry)
        && [full.repository.as_str(), split(image).1].iter().any(|path| path_matches(prefix, path))
}

fn reference(secret: &PullSecret, entry: &Entry) -> SecretRef {
    let PullSecret { namespace, name, uid, .. } = secret;
    let hash = serde_json::to_vec(entry).map(|json| hex(&Sha256::digest(json))).unwrap_or_default();
    SecretRef { uid: uid.clone(), namespace: namespace.clone(), name: name.clone(), credential_hash: hash }
}

fn entries(secret: &Entries) -> Vec<(String, Entry)> {
    let parse = |key: &str| serde_json::from_slice::<Value>(&skiff_base::text::to_utf8(secret.get(key)?)).ok();
    let new = parse(".dockerconfigjson").and_then(|config| field(&config, "auths").cloned());

    let mut entries = Vec::new();
    for (place, entry) in [new, parse(".dockercfg")].iter().flatten().filter_map(Value::as_object).flatten() {
        let text = |name: &str| field(entry, name).and_then(Value::as_str).unwrap_or_default().to_owned();
        let entry = Entry {
            username: text("username"),
            password: text("password"),
            auth: text("auth"),
            identitytoken: text("identitytoken"),
            registrytoken: text("registrytoken"),
        };
        entries.push((place.clone(), entry));
    }
    entries
}

/// Go's decoder, for which these files are written, ignores the letter case of names.
fn field<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    object.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

/// The server address is omitted, as by the upstream kubelet: containerd 1.6 fails to parse addresses with a port and
/// no scheme.
fn to_config(entry: Entry) -> AuthConfig {
    // `base64` wraps its output, and some tools omit the padding.
    let encoded: String = entry.auth.chars().filter(|letter| !matches!(letter, '\r' | '\n' | ' ' | '=')).collect();
    let decoded = BASE64.decode(encoded).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let (username, password) = match decoded.as_deref().and_then(|pair| pair.split_once(':')) {
        Some((user, password)) => (user.to_owned(), password.to_owned()),
        None => (entry.username, entry.password),
    };
    AuthConfig {
        username,
        password,
        identity_token: entry.identitytoken,
        registry_token: entry.registrytoken,
        ..Default::default()
    }
}

/// Registry and repository of an image, with Docker Hub's defaults.
pub fn split(image: &str) -> (&str, &str) {
    match image.split_once('/') {
        Some((first, rest)) if first.contains(['.', ':']) || first == "localhost" => (first, rest),
        _ => ("docker.io", image),
    }
}

fn split_place(place: &str) -> (&str, &str) {
    let bare = place.trim_start_matches("https://").trim_start_matches("http://");
    let (host, path) = bare.split_once('/').unwrap_or((bare, ""));

    // Keys are often the URL of the registry's API, as Docker Hub's is.
    let path = path.strip_prefix("v1/").or_else(|| path.strip_prefix("v2/")).unwrap_or(path);
    let host = if host == "index.docker.io" { "docker.io" } else { host };
    match path.trim_end_matches('/') {
        "v1" | "v2" => (host, ""),
        path => (host, path),
    }
}

/// `*` matches one label of a host name, and never a port: another one may belong to somebody else.
fn host_matches(pattern: &str, host: &str) -> bool {
    if pattern.contains(':') != host.contains(':') {
        return false;
    }
    let (pattern, host): (Vec<&str>, Vec<&str>) = (pattern.split('.').collect(), host.split('.').collect());
    pattern.len() == host.len()
        && pattern.iter().zip(&host).all(|(pattern, label)| match pattern.split_once('*') {
            Some((before, after)) => {
                label.len() + 1 >= pattern.len() && label.starts_with(before) && label.ends_with(after)
            }
            None => pattern == label,
        })
}

fn path_matches(prefix: &str, path: &str) -> bool {
    prefix.is_empty()
        || path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', ':', '@']))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users(image: &str, auths: &str) -> Vec<String> {
        let json = format!("{{\"auths\": {auths}}}");
        let entries = Entries::from([(".dockerconfigjson".to_owned(), json.into_bytes())]);
        let (namespace, name, uid) = ("ns".to_owned(), "s".to_owned(), "1".to_owned());
        let secret = PullSecret { namespace, name, uid, entries };
        matching(image, &[secret]).into_iter().map(|credential| credential.config.username).collect()
    }

    #[test]
    fn the_most_specific_credential_comes_first() {
        let auths = r#"{
            "https://reg.example:5000/v2/": {"username": "all"},
            "reg.example:5000/team": {"auth": "dGVhbTpzZWNyZXQ="},
            "*.example": {"username": "other"}
        }"#;
        assert_eq!(users("reg.example:5000/team/app:1", auths), ["team", "all"]);
        assert_eq!(users("reg.example:5000/teams/app", auths), ["all"]);
        assert_eq!(users("busybox", r#"{"https://index.docker.io/v1/": {"username": "hub"}}"#), ["hub"]);
    }

    #[test]
    fn all_forms_that_go_decodes_are_read() {
        for auths in [
            r#"{"r.example": {"username": "other", "auth": "dTpwdw=="}}"#,
            r#"{"r.example": {"auth": "dTp\nwdw"}}"#,
            r#"{"r.example": {"Username": "u", "Password": "p"}}"#,
            r#"{"a.example": {"auth": null}, "b.example": null, "r.example": {"username": "u"}}"#,
            r#"{"http://r.example/v2/team": {"username": "u"}}"#,
        ] {
            assert_eq!(users("r.example/team/app", auths), ["u"], "{auths}");
        }
    }

    #[test]
    fn keys_are_matched_against_the_full_name() {
        assert!(is_for("https://index.docker.io/v1/", "index.docker.io/team/web"));
        assert!(is_for("docker.io/library", "web:1") && is_for("docker.io/library/web", "docker.io/web"));
        assert!(is_for("r.*", "r.example/web") && is_for("r.*:5000", "r.example:5000/web"));
        assert!(!is_for("r.*", "r.example:5000/web"));
    }
}
