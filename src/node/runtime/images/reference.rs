//! Image references, completed with Docker's defaults. Pure.

use std::fmt;

pub(crate) const DEFAULT_REGISTRY: &str = "docker.io";
const TAG_CHARS_MAX: usize = 128;

/// Displays as the name under which containerd stores the image.
#[derive(Clone, Debug)]
pub struct Reference {
    pub registry: String,
    pub repository: String,
    /// `:TAG` or `@DIGEST`.
    pub version: String,
}

impl Reference {
    pub fn parse(image: &str) -> Self {
        let (registry, rest) = super::auth::split(image);
        let registry = if registry == "index.docker.io" { DEFAULT_REGISTRY } else { registry };
        let (repository, version) = rest.split_at(rest.find([':', '@']).unwrap_or(rest.len()));
        let version = if version.is_empty() { ":latest" } else { &version[version.find('@').unwrap_or(0)..] };
        let prefix = if registry == DEFAULT_REGISTRY && !repository.contains('/') { "library/" } else { "" };
        Self { registry: registry.into(), repository: format!("{prefix}{repository}"), version: version.into() }
    }

    pub fn digest(&self) -> Option<&str> {
        self.version.strip_prefix('@')
    }

    /// Whether `other`, in any spelling, differs from this name at most in its tag or digest.
    pub(crate) fn shares_repository(&self, other: &str) -> bool {
        let other = Self::parse(other);
        other.registry == self.registry && other.repository == self.repository
    }

    pub(crate) fn with_digest(&self, digest: &str) -> Self {
        Self { version: format!("@{digest}"), ..self.clone() }
    }

    pub(crate) fn with_registry(&self, registry: &str) -> Self {
        Self { registry: registry.into(), ..self.clone() }
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}{}", self.registry, self.repository, self.version)
    }
}

/// Why no registry can have an image of this name. What is left to the runtime passes.
pub fn fault(image: &str) -> Option<&'static str> {
    let (named, digest) = image.split_once('@').map_or((image, None), |(named, digest)| (named, Some(digest)));
    let (registry, path) = super::auth::split(repository(named));
    let tag = named[repository(named).len()..].strip_prefix(':');

    let consists_of = |text: &str, signs: &str| {
        !text.is_empty() && text.chars().all(|letter| letter.is_ascii_alphanumeric() || signs.contains(letter))
    };
    let is_part = |part: &str| consists_of(part, "._-") && part.trim_matches(['.', '_', '-']) == part;
    let is_tag = |tag: &str| consists_of(tag, "._-") && !tag.starts_with(['.', '-']) && tag.len() <= TAG_CHARS_MAX;
    let is_digest = |digest: &str| {
        digest.split_once(':').is_some_and(|(_, hex)| hex.len() >= 32 && hex.chars().all(|it| it.is_ascii_hexdigit()))
    };

    if !consists_of(registry, "._-:[]") || registry.ends_with(':') || !path.split('/').all(is_part) {
        Some("expected [REGISTRY/]REPOSITORY[:TAG][@DIGEST]")
    } else if path.rsplit('/').next().is_some_and(|last| last.contains(char::is_uppercase)) {
        Some("the repository must be in lower case")
    } else if !tag.is_none_or(is_tag) {
        Some("invalid tag")
    } else if !digest.is_none_or(is_digest) {
        Some("invalid digest")
    } else {
        None
    }
}

/// The image as it is written, without its tag and digest.
pub(super) fn repository(image: &str) -> &str {
    let named = image.split('@').next().unwrap_or(image);
    named.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(named, |(repository, _)| repository)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_are_completed_and_a_digest_replaces_the_tag() {
        let full = |image| Reference::parse(image).to_string();
        assert_eq!(full("web"), format!("{DEFAULT_REGISTRY}/library/web:latest"));
        assert_eq!(full("team/web:1"), format!("{DEFAULT_REGISTRY}/team/web:1"));
        assert_eq!(full("host:5000/web:1@sha256:ab"), "host:5000/web@sha256:ab");
    }

    #[test]
    fn names_that_no_registry_can_have_are_recognized() {
        let digest = format!("sha256:{}", "ab".repeat(32));
        let by_digest = format!("Host.example:5000/a/b:v1@{digest}");
        for image in ["web", "a_b/c--d.e:V1.0_x-y", "localhost/web", "[::1]:5000/web", "Host/web", &by_digest, &digest]
        {
            assert_eq!(fault(image), None, "{image}");
        }
        for image in
            ["Web", "web:", ":1", "a//b", "/web", "web:1:2", "web:1+2", "https://r.example/web", "${IMAGE}", "web@ab"]
        {
            assert!(fault(image).is_some(), "{image}");
        }
    }
}
