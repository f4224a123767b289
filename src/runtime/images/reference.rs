//! Image references, completed with Docker's defaults. Pure.

use std::fmt;

pub const DEFAULT_REGISTRY: &str = "docker.io";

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

    pub fn with_digest(&self, digest: &str) -> Self {
        Self { version: format!("@{digest}"), ..self.clone() }
    }

    pub fn with_registry(&self, registry: &str) -> Self {
        Self { registry: registry.into(), ..self.clone() }
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}{}", self.registry, self.repository, self.version)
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
}
