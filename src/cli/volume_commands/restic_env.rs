//! `skiff volume restic-env`: what stock restic needs, from the destination and the token alone.

use anyhow::{Context, Result, bail};

use skiff_admin::output::{print, quoted};
use skiff_backup::repositories::Storage;
use skiff_base::clock::SystemClock;
use skiff_base::fs;
use skiff_config::values::DnsName;
use skiff_config::volume::{Named, ResticEnvFlags};
use skiff_volume_api::backups::RepositoryId;

pub async fn run(flags: ResticEnvFlags) -> Result<()> {
    let storage = Storage::new(flags.site.destination()?, SystemClock::shared())?;
    let mut all = Vec::new();
    for cluster in storage.clusters().await? {
        all.extend(storage.repositories(&cluster).await?);
    }

    let Some(wanted) = &flags.claim else {
        all.retain(|id| flags.namespace.as_ref().is_none_or(|name| name.0 == id.namespace()));
        return print(all.iter().map(|id| format!("{id}\n")).collect::<String>());
    };
    let selected = select(&all, wanted, flags.namespace.as_ref())?;

    let from = &flags.site.from;
    let token = match from.token()? {
        Some(token) => token.0,
        None => {
            fs::read_if_exists(&from.dir.data_dir.join("server/token"))?.context("set --token to the server token")?
        }
    };

    // A claim has a further repository for each rotation of the token.
    let mut generations = storage.generations(selected, token.trim()).await?;
    generations.retain(|id| all.contains(id));
    let id = if selected.to_string() == *wanted { selected } else { generations.last().unwrap_or(selected) };
    for other in all.iter().filter(|other| other.first() == id.first() && *other != id) {
        eprintln!("the claim also has backups in {other}");
    }

    let password = storage.password(id, token.trim()).await?;
    let location = storage.location(id);
    print(format!("export RESTIC_REPOSITORY={}\nexport RESTIC_PASSWORD={}\n", quoted(&location), quoted(&password)))
}

/// `wanted` is a repository, or a claim of which any repository will do.
fn select<'a>(all: &'a [RepositoryId], wanted: &str, namespace: Option<&DnsName>) -> Result<&'a RepositoryId> {
    if let Ok(id) = RepositoryId::try_from(wanted.to_owned()) {
        return all.iter().find(|other| **other == id).with_context(|| format!("there is no repository {id}"));
    }

    let claim = Named::parse(wanted, namespace)?;
    let name = format!("{:.200}", claim.name);
    let fitting: Vec<&RepositoryId> =
        all.iter().filter(|id| id.namespace() == claim.namespace && id.claim() == name).collect();
    match fitting[..] {
        [id, ..] if fitting.iter().all(|other| other.first() == id.first()) => Ok(id),
        [] => bail!("the claim {claim} has no repository; without an argument, this command lists all"),
        _ => {
            let names: Vec<String> = fitting.iter().map(ToString::to_string).collect();
            bail!("several claims had the name {claim}: name one of the repositories {}", names.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_several_claims_had_selects_none() {
        let all =
            ["c/shop/db_u1", "c/shop/db_u2", "c/shop/web_u3"].map(|id| RepositoryId::try_from(id.to_owned()).unwrap());
        assert_eq!(select(&all, "shop/web", None).unwrap(), &all[2]);
        assert_eq!(select(&all, "c/shop/db_u2", None).unwrap(), &all[1]);
        assert!(select(&all, "shop/db", None).unwrap_err().to_string().contains("c/shop/db_u1, c/shop/db_u2"));
        assert!(select(&all, "web", None).is_err());
    }
}
