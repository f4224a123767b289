//! The ClusterImage object, and what servers ask of kubelets about images. Pure.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::containerd::oci::Descriptor;
use crate::containerd::store::ImageError;
use crate::images::records::Access;
use skiff_base::hex::hex;
use skiff_object::{Kind, ObjectRef};

pub static CLUSTER_IMAGE: Kind = Kind::fixed("image.skiff.io", "v1", "ClusterImage", "clusterimages", false);

/// A kubelet takes a [`Request`] here, and answers with a `Result` whose error is a [`Refusal`].
pub const REQUEST_PATH: &str = "/clusterImages";
/// A kubelet takes the bytes of a blob here, with an [`Upload`] as JSON in [`UPLOAD_HEADER`]. It answers as above, with
/// the size so far.
pub const UPLOAD_PATH: &str = "/clusterImages/upload";
pub const UPLOAD_HEADER: &str = "x-skiff-upload";
/// A kubelet returns any blob here, for `?digest=DIGEST`.
pub const BLOB_PATH: &str = "/clusterImages/blob";
/// Maximum number of blobs in an image.
pub const BLOBS_MAX: usize = 1024;

const SHA256_PREFIX: &str = "sha256:";
const SHA256_DIGITS: usize = 64;
/// An object's name has so many characters of the image's name, and so many digits of its hash.
const READABLE_CHARS_MAX: usize = 48;
const HASH_DIGITS: usize = 16;

/// A SHA-256 digest as OCI writes it, which is safe in paths and URLs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Digest(String);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:.80?} is no digest of the form sha256:HEX")]
pub struct InvalidDigest(String);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blob {
    pub digest: Digest,
    pub size: u64,
}

/// One build of an image under one name. It is the `spec` of a ClusterImage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Image {
    /// The full name, with registry and tag.
    pub name: String,
    /// The digest and the media type are those of the index or manifest.
    pub digest: Digest,
    pub media_type: String,
    pub architectures: Vec<String>,
    /// The blobs of all architectures, with the index or manifest first.
    pub blobs: Vec<Blob>,
}

/// An image of a pod on its way to another node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PodImage {
    pub image: Image,
    /// The credentials with which the image was pulled. A preloaded image has none.
    pub access: Option<Access>,
}

/// Whether other nodes and the registry's users may read a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Visibility {
    /// Somebody has pushed the blob to the cluster.
    Shared,
    /// The blob may be of an image that needs a pull secret.
    Private,
}

/// Describes one part of an upload.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Upload {
    /// The same for all parts.
    pub id: String,
    /// The size that the earlier parts must have.
    pub offset: Option<u64>,
    /// Only the last part has the digest of the whole blob.
    pub digest: Option<Digest>,
    pub visibility: Visibility,
}

/// Each request can be repeated. Unless it says otherwise, its answer is `()`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Answers with the shared [`Blob`]s among these.
    Find(Vec<Digest>),
    /// Fails unless a layer of this size can be stored and unpacked.
    CheckRoom { bytes: u64 },
    /// Drops the parts of the upload with this ID.
    Cancel(String),
    /// Gets and unpacks a build that has no name yet, which shows whether the build is usable.
    Prepare(Image),
    /// Drops a prepared build.
    Discard(Image),
    /// Makes the name stand for what its ClusterImage says now.
    Converge { name: String },
    /// Removes an image whose ClusterImage a user has just deleted.
    Remove(Image),
    /// Answers with the [`Presence`] of each image.
    Inspect(Vec<Image>),
    /// Answers with those of the names that the node does not have.
    Lacking(Vec<String>),
    /// As `Lacking`, and replaces the names that the node keeps for pods of other nodes.
    StandBy(Vec<String>),
    /// Answers with a [`PodImage`], or with `None` if the node has no image of this name.
    Export { name: String },
    /// Stores a copy, unless the node has an image of that name.
    Adopt(PodImage),
    /// Pulls an image without the credentials of a pod.
    Pull { name: String },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Presence {
    /// Pods can start from the image.
    Runnable,
    /// The image is for another architecture, and the node keeps a spare copy.
    Stored,
    Missing,
}

/// Why a node has not done what it was asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// A server can bring these blobs, and repeat the request.
    #[error("{} of its blobs are on no node within reach", .0.len())]
    Lacks(Vec<Blob>),
    #[error("not enough disk space: {0}")]
    NoRoom(String),
    #[error("the image is damaged: {0}")]
    Damaged(String),
    #[error("the upload has {0} bytes so far")]
    OtherOffset(u64),
    #[error("it runs an earlier release of skiff, or another runtime than containerd")]
    Unsupported,
    /// Only a server concludes this.
    #[error("it cannot be reached: {0}")]
    Unreachable(String),
    #[error("{0}")]
    Failed(String),
}

impl Digest {
    pub fn of(bytes: &[u8]) -> Self {
        Self::of_hash(Sha256::new_with_prefix(bytes))
    }

    pub fn of_hash(hash: Sha256) -> Self {
        Self(format!("{SHA256_PREFIX}{}", hex(&hash.finalize())))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn digits(&self) -> &str {
        &self.0[SHA256_PREFIX.len()..]
    }
}

impl TryFrom<String> for Digest {
    type Error = InvalidDigest;

    fn try_from(text: String) -> Result<Self, InvalidDigest> {
        let digits = text.strip_prefix(SHA256_PREFIX).unwrap_or_default();
        let is_valid =
            digits.len() == SHA256_DIGITS && digits.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
        if is_valid { Ok(Self(text)) } else { Err(InvalidDigest(text)) }
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.0
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Image {
    /// Returns `None` for an object that is invalid, or is not named after its image.
    pub fn read(object: &ObjectRef) -> Option<Self> {
        #[derive(Deserialize)]
        struct Parts {
            spec: Image,
        }

        let Parts { spec } = serde_json::from_slice(&object.bytes()).ok()?;
        let is_valid = spec.blobs.first().is_some_and(|root| root.digest == spec.digest);
        (is_valid && object_name(&spec.name) == object.key().name()).then_some(spec)
    }

    pub fn bytes(&self) -> u64 {
        self.blobs.iter().fold(0, |sum, blob| sum.saturating_add(blob.size))
    }

    pub fn runs_on(&self, architecture: &str) -> bool {
        self.architectures.iter().any(|own| own == architecture)
    }

    pub(super) fn is_native(&self) -> bool {
        self.runs_on(skiff_base::platform::arch())
    }

    pub(super) fn target(&self) -> Descriptor {
        Descriptor {
            media_type: self.media_type.clone(),
            digest: self.digest.to_string(),
            size: self.blobs.first().map_or(0, |root| root.size.cast_signed()),
            ..Descriptor::default()
        }
    }
}

impl Refusal {
    pub fn failed(cause: impl ToString) -> Self {
        Self::Failed(cause.to_string())
    }
}

impl From<ImageError> for Refusal {
    fn from(error: ImageError) -> Self {
        match error {
            ImageError::Source(why) => Self::Damaged(why),
            ImageError::Runtime(status) if status.message().contains("no space left") => {
                Self::NoRoom(status.message().into())
            }
            ImageError::Runtime(_) => Self::failed(error),
        }
    }
}

/// The name of the ClusterImage for the image with this full name. Stored data depends on it.
pub fn object_name(name: &str) -> String {
    let last = name.rsplit('/').next().unwrap_or(name).chars().take(READABLE_CHARS_MAX);
    let readable: String =
        last.map(|it| if it.is_ascii_alphanumeric() { it.to_ascii_lowercase() } else { '-' }).collect();
    format!("{readable}-{}", &Digest::of(name.as_bytes()).digits()[..HASH_DIGITS])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_look_alike_get_different_objects() {
        let names = ["a.test/app:v1.0", "a.test/app:V1_0", "b.test/app:v1.0"].map(object_name);
        assert!(names.iter().all(|name| name.starts_with("app-v1-0-")), "{names:?}");
        assert!(names[0] != names[1] && names[0] != names[2]);
    }

    #[test]
    fn only_a_whole_sha256_is_a_digest() {
        let empty = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        assert_eq!(Digest::try_from(empty.to_owned()), Ok(Digest::of(b"")));
        for text in [&empty[..70], &empty[7..], &empty.to_uppercase(), &empty.replace("e3", "/.")] {
            assert!(Digest::try_from(text.to_owned()).is_err(), "{text}");
        }
    }
}
