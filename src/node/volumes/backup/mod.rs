//! The file operations of backups and restores of local volumes. The kubelet runs them as jobs. All of them block.

mod draft;
mod omissions;
mod room;
mod source;
mod staging;

pub use draft::Draft;
pub use omissions::{Abilities, Omissions};
pub use room::Room;
pub use source::{Source, Survey};
pub(crate) use staging::{COPY_DIR, SETTLED_AFTER_SECONDS};
pub use staging::{Extent, Staging};
