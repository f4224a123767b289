//! The arguments of `skiff config`, and the change that they ask for.

use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, CommandFactory, Subcommand};

use crate::commands::{Cli, KubeconfigFlag};
use crate::file::{self, Settings};
use crate::merge::Merged;
use crate::shared::{Definition, Values};
use crate::status::Output;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct ConfigFlags {
    #[command(subcommand)]
    pub command: Option<ConfigCommand>,
    #[command(flatten)]
    pub show: ShowFlags,
}

#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Show the settings with their values and origins
    #[command(alias = "get", alias = "list")]
    Show(ShowFlags),
    /// Change settings on all machines at once
    Set(SetFlags),
    /// Return settings to their defaults
    Reset(ResetFlags),
}

#[derive(Debug, Args)]
pub struct ShowFlags {
    /// Setting to show, with its meaning [default: all settings]
    #[arg(value_name = "NAME")]
    pub name: Option<String>,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    pub output: Output,
    #[command(flatten)]
    pub api: KubeconfigFlag,
}

#[derive(Debug, Args)]
pub struct SetFlags {
    /// Name of a flag without the dashes, and its value. A file is read here, and the cluster stores its content
    #[arg(value_name = "NAME=VALUE", required_unless_present = "file")]
    settings: Vec<String>,
    /// File with settings as in config.yaml, or - for standard input; keeps secrets off the command line
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    pub api: KubeconfigFlag,
}

#[derive(Debug, Args)]
pub struct ResetFlags {
    /// Name of a flag without the dashes
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    #[command(flatten)]
    pub api: KubeconfigFlag,
}

impl SetFlags {
    /// Reads the files that the arguments name.
    pub fn values(&self) -> Result<Values> {
        let mut written = self.file.as_deref().map(read_file).transpose()?.unwrap_or_default();
        written.extend(pairs(&self.settings)?);

        let cli = Cli::command();
        let written = Merged::default().translate_settings(cli.find_subcommand("server").unwrap_or(&cli), written)?;
        let values = Values::capture(&written)?;
        for name in written.keys() {
            let is_empty = values.get(Definition::find(name)?.stored_name()).is_empty();
            ensure!(!is_empty, "{name} has no value: `skiff config reset {name}` returns it to its default");
        }
        ensure!(!values.0.is_empty(), "no setting was given");
        Ok(values)
    }
}

impl ResetFlags {
    pub fn values(&self) -> Result<Values> {
        let reset = |name: &String| Ok((Definition::find(name)?.stored_name().to_owned(), Vec::new()));
        Ok(Values(self.names.iter().map(reset).collect::<Result<_>>()?))
    }
}

fn read_file(path: &Path) -> Result<Settings> {
    let text = if path == Path::new("-") {
        let mut bytes = Vec::new();
        std::io::stdin().take(file::FILE_BYTES_MAX + 1).read_to_end(&mut bytes).context("cannot read the input")?;
        ensure!(bytes.len() as u64 <= file::FILE_BYTES_MAX, "the input is larger than 1 MiB");
        skiff_base::text::decode_file(&bytes).context("cannot read the input")?
    } else {
        file::read_limited(path).with_context(|| format!("cannot read {}", path.display()))?
    };
    file::parse(path, &text)
}

/// Also takes one setting as two words. No error repeats a word, which may be a secret.
fn pairs(words: &[String]) -> Result<Settings> {
    if let [name, value] = words
        && !name.contains('=')
        && value.split_once('=').is_none_or(|(other, _)| Definition::named(other).is_none())
    {
        return Ok([(name.clone(), vec![value.clone()])].into());
    }

    let mut settings = Settings::new();
    for (at, word) in words.iter().enumerate() {
        let Some((name, value)) = word.split_once('=') else {
            bail!("argument {} has no '=': expected NAME=VALUE, such as failover=true", at + 1);
        };
        settings.entry(name.to_owned()).or_default().push(value.to_owned());
    }
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use crate::commands::Command;

    use super::*;

    fn set(words: &str) -> Result<Values> {
        let args = format!("skiff config set {words} --kubeconfig /k");
        match crate::parse(args.split(' ').map(Into::into))? {
            Command::Config(ConfigFlags { command: Some(ConfigCommand::Set(flags)), .. }) => flags.values(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn settings_are_taken_as_people_type_them() {
        assert_eq!(set("failover yes").unwrap().get("failover"), ["true"]);
        assert_eq!(set("log-forward-header a=b,c").unwrap().get("log-forward-header"), ["a=b,c"]);
        assert_eq!(set("acme-domains=a,b acme-domains=c").unwrap().get("acme-domains"), ["a", "b", "c"]);
        assert_eq!(set("etcd-s3-bucket=b").unwrap().get("s3-bucket"), ["b"]);
    }

    #[test]
    fn a_mistake_is_refused_with_what_to_do() {
        for (words, expected) in [
            ("failover", "NAME=VALUE"),
            ("failover s3=true", "NAME=VALUE"),
            ("failover=perhaps", "true or false"),
            ("fail-over=true", "`skiff config` lists"),
            ("node-ip=10.0.0.1", "each machine"),
            ("alert-url=", "skiff config reset alert-url"),
            ("acme-ca-file=/missing", "cannot read --acme-ca-file /missing"),
        ] {
            let error = format!("{:#}", set(words).unwrap_err());
            assert!(error.contains(expected), "{words}: {error}");
        }
    }
}
