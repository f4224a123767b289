//! The container runtime that a release carries in its executable, and the choice between it and the host's.
//!
//! `docs/development/design/host.md` describes the format and the directory.

mod payload;
mod shim;
#[cfg(test)]
mod tests;
mod unpack;
mod versions;

use std::path::{Path, PathBuf};

use skiff_base::error::ErrorChain;
use skiff_cri::paths::{Paths, find_program};

pub use self::payload::Payload;
pub(crate) use self::payload::PayloadError;
pub(crate) use self::shim::will_use_shim;
pub use self::shim::{carries_shim, prepare_shim};
pub(crate) use self::unpack::UnpackError;
use self::versions::Versions;

const EXECUTABLE: &str = "/proc/self/exe";
/// Exists once a containerd has run with this directory.
const CONTAINERD_STATE: &str = "io.containerd.metadata.v1.bolt/meta.db";

/// Where containerd and runc come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Embedded,
    Host,
}

/// What the node's configuration asks for.
#[derive(Clone, Debug)]
pub struct Request {
    pub data_dir: PathBuf,
    /// `None` keeps what the data directory has used, and gives a new one the embedded runtime.
    pub source: Option<Source>,
    /// False with a runtime that somebody else starts. The node still needs nft.
    pub runs_containerd: bool,
}

/// Which programs of the embedded runtime a node uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    All,
    /// The host lacks nothing else.
    OnlyNft,
    Nothing,
}

/// The unpacked programs that a node uses.
#[derive(Debug, PartialEq, Eq)]
pub struct Programs {
    pub dir: PathBuf,
    pub usage: Usage,
}

#[derive(Debug, thiserror::Error)]
pub enum PrepareError {
    #[error(transparent)]
    Payload(#[from] PayloadError),
    #[error(transparent)]
    Unpack(#[from] UnpackError),
    #[error("this build of skiff has no embedded runtime: install a release, or set --runtime-source host")]
    NotEmbedded,
}

/// The facts that the choice depends on.
#[derive(Clone, Copy, Debug, Default)]
struct Situation {
    has_payload: bool,
    has_used_embedded: bool,
    /// A containerd has run here, and the host has one.
    has_used_host: bool,
    host_has_nft: bool,
}

impl Request {
    /// What a start would use. Changes nothing.
    pub fn usage(&self) -> Usage {
        self.usage_in(self.situation(&own_payload()))
    }

    /// Fails if a start that needs the embedded runtime would not get it. Changes nothing.
    pub fn check(&self) -> Result<(), PrepareError> {
        let versions = Versions::of(&self.data_dir);
        match own_payload()? {
            Some(payload) => Ok(versions.check(&payload)?),
            None => versions.current().map(drop).ok_or(PrepareError::NotEmbedded),
        }
    }

    /// Unpacks the embedded runtime if the node needs it, and removes the versions that nothing needs. Blocks.
    pub fn prepare(&self) -> Result<Option<Programs>, PrepareError> {
        let payload = own_payload();
        let usage = self.usage_in(self.situation(&payload));
        self.prepare_with(payload, usage)
    }

    fn prepare_with(
        &self,
        payload: Result<Option<Payload>, PayloadError>,
        usage: Usage,
    ) -> Result<Option<Programs>, PrepareError> {
        let versions = Versions::of(&self.data_dir);
        if usage == Usage::Nothing && !versions.exists() {
            return Ok(None);
        }
        let _lock = versions.lock()?;

        let version = match usage {
            Usage::Nothing => None,
            Usage::All | Usage::OnlyNft => Some(unpacked_or_current(&versions, payload)?),
        };
        match (usage, &version) {
            (Usage::All, Some(version)) => versions.make_current(version)?,
            // With an external runtime, nothing has been decided about skiff's own.
            _ if self.runs_containerd => versions.retire_current()?,
            _ => (),
        }

        versions.remove_unneeded(version.as_deref());
        Ok(version.map(|version| Programs { dir: version.join("bin"), usage }))
    }

    fn situation(&self, payload: &Result<Option<Payload>, PayloadError>) -> Situation {
        let has_state = Paths::of(&self.data_dir).containerd.join(CONTAINERD_STATE).exists();
        Situation {
            // A damaged one counts, so that the damage is reported instead of a missing containerd.
            has_payload: !matches!(payload, Ok(None)),
            has_used_embedded: Versions::of(&self.data_dir).has_current(),
            has_used_host: has_state && find_program("containerd").is_some(),
            host_has_nft: find_program("nft").is_some(),
        }
    }

    fn usage_in(&self, situation: Situation) -> Usage {
        let is_new = situation.has_payload && !situation.has_used_host;
        let by_default = if situation.has_used_embedded || is_new { Source::Embedded } else { Source::Host };

        if self.runs_containerd && self.source.unwrap_or(by_default) == Source::Embedded {
            Usage::All
        } else if situation.has_payload && !situation.host_has_nft {
            Usage::OnlyNft
        } else {
            Usage::Nothing
        }
    }
}

/// The runtime in the executable of this process.
pub fn own_payload() -> Result<Option<Payload>, PayloadError> {
    Payload::find(Path::new(EXECUTABLE))
}

/// The directory of the executable's version. A node that has run before goes on with its version if that fails.
fn unpacked_or_current(
    versions: &Versions,
    payload: Result<Option<Payload>, PayloadError>,
) -> Result<PathBuf, PrepareError> {
    let unpacked = payload.map_err(PrepareError::from).and_then(|payload| match payload {
        Some(payload) => Ok(versions.ensure(&payload)?),
        None => Err(PrepareError::NotEmbedded),
    });

    match (unpacked, versions.current()) {
        (Err(PrepareError::NotEmbedded), Some(current)) => Ok(current),
        (Err(error), Some(current)) => {
            tracing::error!(error = %ErrorChain(&error), "using the container runtime in {}", current.display());
            Ok(current)
        }
        (unpacked, _) => unpacked,
    }
}
