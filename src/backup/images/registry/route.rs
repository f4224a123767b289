//! The paths of the OCI distribution protocol. Pure.
//!
//! The part of a path that other registries take for the repository is the image's whole name, as a pod spells it.

use skiff_runtime::images::cluster::api::Digest;
use skiff_runtime::images::reference::{self, Reference};

use super::error::Error;
use crate::report::LIST_PATH;

/// OCI's limit of the registry and the repository together.
const NAME_CHARS_MAX: usize = 255;

#[derive(Debug, PartialEq, Eq)]
pub enum Route {
    /// Clients ask here how to authenticate.
    Base,
    List,
    Tags {
        repository: String,
    },
    Blob {
        digest: Digest,
    },
    Uploads,
    Upload(Session),
    /// `name` is the full name, with the tag.
    Tag {
        name: String,
    },
    Manifest {
        repository: String,
        digest: Digest,
    },
}

/// An upload in several requests. Its path names the node, so any server can continue it.
#[derive(Debug, PartialEq, Eq)]
pub struct Session {
    pub id: String,
    pub node: String,
}

impl Route {
    /// A `repository` of the result is in its full spelling.
    pub fn parse(path: &str) -> Result<Self, Error> {
        let rest = path.strip_prefix("/v2").ok_or_else(Error::no_route)?.trim_start_matches('/');
        if rest.is_empty() {
            return Ok(Self::Base);
        }
        if path == LIST_PATH {
            return Ok(Self::List);
        }

        let parts: Vec<&str> = rest.split('/').collect();
        match parts.as_slice() {
            [name @ .., "blobs", "uploads", ""] | [name @ .., "blobs", "uploads"] => {
                repository(name).map(|_| Self::Uploads)
            }
            [name @ .., "blobs", "uploads", session] => repository(name).and(Session::parse(session).map(Self::Upload)),
            [name @ .., "blobs", text] => repository(name).and(digest(text).map(|digest| Self::Blob { digest })),
            [name @ .., "tags", "list"] => Ok(Self::Tags { repository: repository(name)? }),
            [name @ .., "manifests", text] if text.contains(':') => {
                Ok(Self::Manifest { repository: repository(name)?, digest: digest(text)? })
            }
            [name @ .., "manifests", tag] => Ok(Self::Tag { name: tagged(&repository(name)?, tag)?.to_string() }),
            _ => Err(Error::no_route()),
        }
    }
}

impl Session {
    fn parse(text: &str) -> Result<Self, Error> {
        let is_plain = text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-.".contains(&it));
        let (id, node) =
            text.split_once('.').filter(|(id, _)| is_plain && id.len() == 36).ok_or_else(Error::no_route)?;
        Ok(Self { id: id.into(), node: node.into() })
    }

    pub fn segment(&self) -> String {
        format!("{}.{}", self.id, self.node)
    }
}

pub fn digest(text: &str) -> Result<Digest, Error> {
    Digest::try_from(text.to_owned()).map_err(|error| Error::invalid("DIGEST_INVALID", error))
}

fn repository(parts: &[&str]) -> Result<String, Error> {
    let name = tagged(&parts.join("/"), "latest")?;
    Ok(format!("{}/{}", name.registry, name.repository))
}

fn tagged(repository: &str, tag: &str) -> Result<Reference, Error> {
    let name = format!("{repository}:{tag}");
    let too_long = (repository.len() > NAME_CHARS_MAX).then_some("it is too long");
    let with_digest = name.contains('@').then_some("it has a digest");
    // containerd refuses upper case in all parts of a repository.
    let upper_case = || Reference::parse(&name).repository.contains(char::is_uppercase).then_some("it has capitals");
    match too_long.or(with_digest).or_else(|| reference::fault(&name)).or_else(upper_case) {
        Some(why) => Err(Error::invalid("NAME_INVALID", format!("{name:.300?} is no name of an image: {why}"))),
        None => Ok(Reference::parse(&name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_repository_in_a_path_is_the_name_that_pods_use() {
        for (path, name) in [
            ("/v2/app/manifests/dev", "docker.io/library/app:dev"),
            ("/v2/shop.test:5000/team/app/manifests/1.0", "shop.test:5000/team/app:1.0"),
            ("/v2/blobs/manifests/manifests/uploads", "docker.io/blobs/manifests:uploads"),
        ] {
            assert_eq!(Route::parse(path).unwrap(), Route::Tag { name: name.into() });
        }
    }

    #[test]
    fn paths_without_a_valid_name_digest_or_session_are_refused() {
        for path in [
            "/v2/manifests/1",
            "/v2/a/../b/manifests/1",
            "/v2/team/App/x/manifests/1",
            "/v2/app:1/manifests/2",
            "/v2/app/blobs/sha256:12",
            "/v2/app/blobs/uploads/short.n1",
        ] {
            assert!(Route::parse(path).is_err(), "{path}");
        }
    }
}
