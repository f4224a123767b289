//! The snapshots that a server can see, for `skiff snapshot list` on another computer.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::destination::Shelf;
use crate::s3::Depth;
use crate::{Backup, files, name, repositories};
use skiff_base::error::ErrorChain;
use skiff_base::service::Scope;

/// Answers an administrator with the [`Listing`] of the whole cluster.
pub const PATH: &str = "/v1-skiff/snapshots";
/// Answers another server with the [`Listing`] of this server's own folder.
pub const OWN_PATH: &str = "/v1-skiff/snapshots/own";

const DESTINATION_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Listing {
    pub files: Vec<ListedFile>,
    /// Why some places are left out.
    pub failures: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ListedFile {
    pub name: String,
    pub bytes: u64,
    /// The name of the server that has the file. `None` stands for the destination.
    pub server: Option<String>,
}

impl Listing {
    pub fn failed(why: String) -> Self {
        Self { files: Vec::new(), failures: vec![why] }
    }

    fn of(mut files: Vec<(String, u64)>, server: Option<&str>) -> Self {
        files.retain(|(name, _)| name::is_snapshot(name));
        let listed = |(name, bytes)| ListedFile { name, bytes, server: server.map(str::to_owned) };
        Self { files: files.into_iter().map(listed).collect(), failures: Vec::new() }
    }
}

impl Backup {
    pub async fn list_own_folder(&self) -> Listing {
        let folder = self.config.folder.clone();
        let reading = Scope::blocking(move || {
            // The retention may delete a file meanwhile.
            let sized = |name: String| Some((name.clone(), std::fs::metadata(folder.join(name)).ok()?.len()));
            files(&folder).into_iter().filter_map(sized).collect()
        });
        Listing::of(reading.await, Some(&self.node))
    }

    /// The listing is empty if there is neither a bucket nor a directory of backups.
    pub async fn list_destination(&self) -> Listing {
        let reading = async {
            Ok::<_, repositories::Error>(match self.destination().await? {
                Shelf::Bucket(s3) => s3.list().await?.into_iter().map(|item| (item.name, item.bytes)).collect(),
                Shelf::Directory(directory) => directory.list("", Depth::Children).await?.files,
                Shelf::Folder => Vec::new(),
            })
        };
        let why = match tokio::time::timeout(DESTINATION_TIMEOUT, reading).await {
            Ok(Ok(files)) => return Listing::of(files, None),
            Ok(Err(error)) => ErrorChain(&error).to_string(),
            Err(_) => format!("no answer within {DESTINATION_TIMEOUT:?}"),
        };
        Listing::failed(format!("the destination: {why}"))
    }
}
