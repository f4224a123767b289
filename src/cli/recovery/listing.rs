//! `skiff snapshot list` with a kubeconfig: the snapshots on all servers and at the destination.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use http::Method;

use skiff_admin as admin;
use skiff_backup::listing::{ListedFile, Listing, PATH};
use skiff_backup::name::Name;
use skiff_object::Timestamp;

/// Fails after the list if a place could not be read.
pub async fn print_of_cluster(kubeconfig: &Path) -> Result<()> {
    let listing: Listing = match admin::exchange(kubeconfig, Method::GET, PATH, Default::default()).await? {
        Ok(answer) => serde_json::from_slice(&answer).context("unexpected response from the server")?,
        Err(status) if status.code() == 404 => bail!("the server lists no snapshots: upgrade it, or run this there"),
        Err(status) => bail!("{}", status.message),
    };

    admin::output::print(lines(&listing.files))?;
    ensure!(listing.failures.is_empty(), "the list lacks the snapshots of {}", listing.failures.join("; and of "));
    if listing.files.is_empty() {
        eprintln!("The cluster has no snapshots yet. `skiff snapshot save` saves one.");
    }
    Ok(())
}

/// One line for each snapshot, with all places that have it. The newest comes first.
fn lines(files: &[ListedFile]) -> String {
    let mut copies: BTreeMap<_, Vec<&ListedFile>> = BTreeMap::new();
    for file in files {
        let secs = Name::parse(&file.name).map(|name| name.secs);
        copies.entry((Reverse(secs), &file.name)).or_default().push(file);
    }

    let mut text = String::new();
    for ((Reverse(secs), name), copies) in copies {
        let time = secs.map_or_else(|| "unknown".to_owned(), |secs| Timestamp::from_secs(secs).to_string());
        let places: Vec<&str> = copies.iter().map(|copy| copy.server.as_deref().unwrap_or("destination")).collect();
        text += &format!("{:>12}  {time}  {}  {}\n", copies[0].bytes, name.escape_debug(), places.join(","));
    }
    text
}
