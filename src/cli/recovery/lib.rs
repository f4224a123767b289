//! `skiff snapshot`: saves, lists, inspects and restores snapshots.

mod choice;
pub mod drill;
mod keys;
mod listing;
mod remote;
mod restore;
mod site;
mod source;

use anyhow::{Context, Result, anyhow, bail};
use http::Method;

use choice::Mode;
use lineage::Lineage;
use restore::Purpose;
use skiff_admin as admin;
use skiff_backup::save_request::{PATH, SaveRequest, SaveResponse};
use skiff_backup::{self as backup, Ledger, Place, lineage};
use skiff_config::flags::{SaveFlags, SnapshotCommand};
use skiff_config::{Reset, ServerConfig, snapshots};
use skiff_object::Key;
use skiff_store::KeyRange;
use source::{Bucket, Keys, Source};

pub use keys::ServerKeys;
pub use restore::refuse_incomplete;
pub use site::{Origin, SiteSnapshot};

pub async fn run(command: SnapshotCommand) -> Result<()> {
    match command {
        SnapshotCommand::Save(flags) => save(flags).await,
        SnapshotCommand::List(flags) => match &flags.kubeconfig {
            Some(kubeconfig) => listing::print_of_cluster(kubeconfig).await,
            None => list(&Source::of(&flags.from)?).await,
        },
        SnapshotCommand::Prune(flags) => {
            prune(&Source::of(&flags.from)?, flags.name.as_ref().map_or("", |name| &name.0), flags.keep).await
        }
        SnapshotCommand::Verify(flags) => {
            let snapshot = Source::of(&flags.from)?.read(&flags.file).await?;
            let state = &snapshot.state;
            println!("{} is valid: {} objects at revision {}", flags.file.display(), state.len(), state.revision());
            if let Some(Lineage { cluster, incarnation, .. }) = Lineage::of(state) {
                println!("it is of cluster {cluster}, incarnation {incarnation}");
            }
            match snapshot.keys {
                Keys::Open(_) => println!("the token decrypts its keys: it restores the cluster on a new machine"),
                Keys::Locked => println!("its keys were not checked: that needs the --token from when it was saved"),
                Keys::Absent => println!("it contains no keys: a new machine also needs a copy of server/tls"),
            }
            Ok(())
        }
        SnapshotCommand::Ls(flags) => {
            let state = Source::of(&flags.from)?.read(&flags.file).await?.state;
            let all = KeyRange::all();
            let keys = state.range(&all).map(|object| object.key().to_string());
            keys.filter(|key| key.starts_with(&flags.prefix)).for_each(|key| println!("{key}"));
            Ok(())
        }
        SnapshotCommand::Get(flags) => {
            let key = Key::parse(&flags.key)
                .context("expected a key such as secrets/default/token, as `skiff snapshot ls` prints it")?;
            let state = Source::of(&flags.from)?.read(&flags.file).await?.state;
            let Some(object) = state.get(&key) else { bail!("{} does not contain {key}", flags.file.display()) };
            println!("{}", String::from_utf8_lossy(&object.bytes()));
            Ok(())
        }
        SnapshotCommand::Restore(flags) => {
            let mut source = Source::of(&flags.from)?;
            source.encryption.secrets = flags.secrets_encryption;
            let mode = if flags.other_cluster { Mode::OtherCluster } else { Mode::OwnCluster };
            restore::restore(&source, &flags.file, mode, Purpose::of(flags.drill)).await
        }
    }
}

/// `--cluster-reset`: makes the stopped server the only member of its cluster, with its own state or that of a snapshot.
pub async fn reset(config: &ServerConfig, reset: &Reset) -> Result<()> {
    let Some(file) = &reset.from else { return restore::reset(&config.data_dir, &config.encryption).await };
    let mode = if reset.other_cluster { Mode::OtherCluster } else { Mode::OwnCluster };
    restore::restore(&Source::of_server(config)?, file, mode, Purpose::Recovery).await
}

async fn save(flags: SaveFlags) -> Result<()> {
    let body = serde_json::to_vec(&SaveRequest { name: flags.name.0 })?;
    let answer = admin::send(&flags.admin.kubeconfig, Method::POST, PATH, body.into()).await?;
    let saved: SaveResponse = serde_json::from_slice(&answer).context("unexpected response from the server")?;
    println!("saved {} ({} bytes, revision {})", saved.path.display(), saved.bytes, saved.revision);
    if let Some(url) = saved.url {
        println!("uploaded to {url}");
    }
    Ok(())
}

async fn list(source: &Source) -> Result<()> {
    if !matches!(source.bucket, Bucket::Requested(_)) {
        let folder = &source.folder;
        if matches!(source.bucket, Bucket::None) && folder.read_dir().is_err() {
            require_server(source, "run this as root on a server, or set --kubeconfig or $KUBECONFIG")?;
        }
        let mut files: Vec<_> = (backup::files(folder).into_iter().map(|file| folder.join(file)))
            .filter_map(|path| Some((std::fs::metadata(&path).ok()?, path)))
            .collect();
        files.sort_by_key(|(data, _)| std::cmp::Reverse(data.modified().ok()));
        files.iter().for_each(|(data, path)| println!("{:>12}  {}", data.len(), path.display()));
    }

    if let Bucket::Requested(s3) | Bucket::Configured(s3) = &source.bucket {
        for item in s3.list().await? {
            println!("{:>12}  {}  {}", item.bytes, item.modified, item.name);
        }
    }
    Ok(())
}

/// Without this check, a computer that is no server would seem to have no snapshots.
fn require_server(source: &Source, remedy: &str) -> Result<()> {
    let dir = source.server_dir();
    dir.read_dir().map(drop).map_err(|error| anyhow!("cannot read {}: {error}; {remedy}", dir.display()))
}

async fn prune(source: &Source, prefix: &str, keep: usize) -> Result<()> {
    require_server(source, "run this as root on the server whose snapshots are to be deleted")?;
    let ledger = Ledger::read(&snapshots::ledger(&source.data_dir))?;
    // Only on request: the bucket may have the last copies.
    let (there, place) = match &source.bucket {
        Bucket::Requested(s3) => (s3.list().await?.into_iter().map(|item| item.name).collect(), Place::Destination),
        Bucket::Configured(_) | Bucket::None => (backup::files(&source.folder), Place::Folder),
    };

    for name in ledger.beyond_newest(&there, place, prefix, keep) {
        if let Bucket::Requested(s3) = &source.bucket {
            s3.delete(&name).await?;
            println!("deleted {name} from the bucket");
        } else {
            let path = source.folder.join(name);
            std::fs::remove_file(&path).with_context(|| format!("cannot delete {}", path.display()))?;
            println!("deleted {}", path.display());
        }
    }

    let others = there.iter().filter(|name| name.starts_with(prefix) && !ledger.owns(name, place)).count();
    if others > 0 {
        println!(
            "kept {others} more that the server of {} is not known to have saved since its last restore: delete those by hand",
            source.data_dir.display()
        );
    }
    Ok(())
}
