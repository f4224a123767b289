//! The flags whose values are secret. Their type, [`SecretText`], says so.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use anyhow::{Result, anyhow};
use clap::{Arg, CommandFactory};

use super::commands::Cli;
use super::values::SecretText;
use super::{ServerConfig, file, k3s};
use skiff_security::join::JoinToken;

/// The rights of those who are neither a file's owner nor in its group.
const OTHERS: u32 = 0o007;

/// The values of secret flags, by the variable that can take a flag's place.
pub type Secrets = BTreeMap<String, Vec<String>>;

pub(crate) fn is_secret(arg: &Arg) -> bool {
    arg.get_value_parser().type_id() == TypeId::of::<SecretText>()
}

fn secret_flags(cli: &clap::Command) -> Vec<&Arg> {
    let roles = ["server", "agent"].into_iter().filter_map(|role| cli.find_subcommand(role));
    roles.flat_map(clap::Command::get_arguments).filter(|arg| is_secret(arg)).collect()
}

/// Returns the configuration files that set a secret flag, also if a later setting overrides it.
pub(crate) fn files(cli: &clap::Command, origins: &[file::Origin]) -> Vec<PathBuf> {
    let flags = secret_flags(cli);
    let is_secret = |name: &str| flags.iter().any(|flag| value_in(&format!("--{name}"), flag).is_some());
    origins.iter().filter(|origin| is_secret(&origin.flag)).map(|origin| origin.file.clone()).collect()
}

/// An editor creates a file that everybody can read. Its owner and its group keep their rights.
pub fn close_to_others(files: &[PathBuf]) {
    for path in files {
        let Ok(metadata) = fs::metadata(path) else { continue };
        let mode = metadata.permissions().mode();
        if !metadata.is_file() || mode & OTHERS == 0 {
            continue;
        }
        match fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS)) {
            Ok(()) => tracing::info!(file = %path.display(), "closed a file with a secret to other users"),
            Err(error) => {
                tracing::warn!(%error, file = %path.display(), "every user can read this file, which has a secret")
            }
        }
    }
}

/// Takes the secret flags out of the `arguments` of a server or an agent, also under the names of k3s.
///
/// A flag without a value stays, for the check to refuse it.
pub fn take_from(arguments: &mut Vec<String>) -> Secrets {
    let cli = Cli::command();
    let flags = secret_flags(&cli);

    let mut secrets = Secrets::new();
    let mut given = std::mem::take(arguments).into_iter().peekable();
    while let Some(argument) = given.next() {
        let taken = flags.iter().find_map(|flag| {
            let value = match value_in(&argument, flag)? {
                Some(joined) => joined.to_owned(),
                None => given.next_if(|next| !next.starts_with('-'))?,
            };
            Some((flag.get_env()?.to_str()?.to_owned(), value))
        });
        match taken {
            Some((variable, value)) => secrets.entry(variable).or_default().push(value),
            None => arguments.push(argument),
        }
    }
    secrets
}

/// Fails if a server would found a cluster with a token that is quickly guessed. An existing cluster keeps its tokens.
pub(crate) fn refuse_weak_tokens(config: &ServerConfig) -> Result<()> {
    // A user who may not look into the directory cannot found a cluster there either.
    let may_exist = |file: &str| !matches!(config.data_dir.join(file).try_exists(), Ok(false));
    if may_exist("server/token")
        || may_exist("server/db")
        || config.server.is_some()
        || config.datastore.is_some()
        || config.reset.is_some()
    {
        return Ok(());
    }
    for (flag, token) in [("--token", &config.token), ("--agent-token", &config.agent_token)] {
        let Some(token) = token else { continue };
        JoinToken::parse(&token.0)
            .check_strength()
            .map_err(|why| anyhow!("cannot use {flag} for a new cluster: {why}"))?;
    }
    Ok(())
}

/// Returns `None` if `argument` is not `flag`, and otherwise the value that is joined to it.
fn value_in<'a>(argument: &'a str, flag: &Arg) -> Option<Option<&'a str>> {
    let Some(long) = argument.strip_prefix("--") else {
        let rest = argument.strip_prefix('-')?.strip_prefix(flag.get_short()?)?;
        return Some((!rest.is_empty()).then(|| rest.strip_prefix('=').unwrap_or(rest)));
    };
    let (name, value) = long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
    let name = k3s::Flag::named(name).and_then(|of_k3s| of_k3s.renamed()).unwrap_or(name);
    (flag.get_long() == Some(name)).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_secret_flag_has_a_variable_whose_value_the_help_hides() {
        let cli = Cli::command();
        let secret: Vec<&Arg> =
            cli.get_subcommands().flat_map(clap::Command::get_arguments).filter(|arg| is_secret(arg)).collect();
        assert!(!secret.is_empty());
        for arg in secret {
            assert!(arg.get_env().is_some() && arg.is_hide_env_values_set(), "{}", arg.get_id());
        }
    }

    #[test]
    fn secrets_leave_the_arguments_in_every_spelling() {
        let line =
            "-t a -tb -t=c --token d --token=e --cluster-secret f --token-file g --etcd-s3-secret-key=h --agent-token";
        let mut arguments = line.split(' ').map(str::to_owned).collect();
        let secrets = take_from(&mut arguments);

        assert_eq!(arguments, ["--token-file", "g", "--agent-token"]);
        assert_eq!(secrets["SKIFF_TOKEN"], ["a", "b", "c", "d", "e", "f"]);
        assert_eq!(secrets["SKIFF_S3_SECRET_KEY"], ["h"]);
    }
}
