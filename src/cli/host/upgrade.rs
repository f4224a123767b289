//! `skiff upgrade`: hands over to the version to install, which knows its own files, or to the script that downloads it.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::downgrade;
use super::init::InitSystem;
use super::options::Options;
use super::request;
use super::service::Service;

pub enum Source {
    File(PathBuf),
    Download(Release),
}

pub enum Release {
    Version(String),
    Channel(String),
}

impl Source {
    /// Flags come before the variables of `install.sh`.
    pub fn of(file: Option<PathBuf>, version: Option<String>, channel: Option<String>, options: &Options) -> Self {
        let variable = |key: &str| options.text(key).map(str::to_owned);
        let of_flags = version.map(Release::Version).or(channel.map(Release::Channel));
        let of_variables = variable("VERSION").map(Release::Version).or(variable("CHANNEL").map(Release::Channel));
        let release = of_flags.or(of_variables).unwrap_or_else(|| Release::Channel("stable".into()));
        file.map_or(Self::Download(release), Self::File)
    }
}

/// Returns only if it fails.
pub fn run(init: InitSystem, options: Options, source: Source) -> Result<()> {
    let service = request::find_installed(init, &options)?.context("skiff is not installed; run `skiff install`")?;
    service.layout.refuse_package()?;

    let mut command = match source {
        Source::File(file) => {
            let file = std::path::absolute(file)?;
            downgrade::check_binary(&file)?;
            let help = Command::new(&file).args(["install", "--help"]).stdin(Stdio::null()).output();
            let help = help.with_context(|| format!("cannot run {}", file.display()))?;
            ensure!(help.status.success(), "{} cannot install itself; name the binary of a release", file.display());

            let mut command = Command::new(&file);
            command.arg("install").env("SKIFF_INSTALL_BINARY", file);
            command
        }
        Source::Download(choice) => {
            let script = service.layout.script("install");
            ensure!(script.is_file(), "this machine was not installed from a download; name the file to install");
            let version = match choice {
                Release::Version(version) => version,
                Release::Channel(name) => resolve(&service, &name)?,
            };
            // The kept script may be of a release that does not check this.
            downgrade::check_version(&version)?;

            let mut command = Command::new(script);
            command.env("SKIFF_INSTALL_VERSION", version);
            command
        }
    };

    let error = command.env("SKIFF_INSTALL_NAME", &service.name).exec();
    Err(error).with_context(|| format!("cannot run {}", command.get_program().display()))
}

/// The version of a channel, unless that is older than the installed one. The kept script may be too old to compare them.
fn resolve(service: &Service, channel: &str) -> Result<String> {
    let script = service.layout.script("install");
    let output = Command::new(&script).args(["plan", "resolve", channel]).stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot run {}", script.display()))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", without_passwords(errors.trim().trim_start_matches("[skiff] error: ")));
    let offered = String::from_utf8_lossy(&output.stdout).trim().to_owned();

    // A binary that does not run has no version to keep.
    let installed = Command::new(service.layout.binary()).arg("--version").stdin(Stdio::null()).output();
    let installed = installed.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    let installed = installed.trim().trim_start_matches("skiff ");
    ensure!(
        !is_older(&offered, installed),
        "the channel {channel} has {offered}, which is older than the installed {installed}; to downgrade, use --to {offered}"
    );
    Ok(offered)
}

/// By their numbers; a pre-release, which follows a `-`, comes before its release. `install.sh` has the same rule.
fn is_older(one: &str, other: &str) -> bool {
    fn numbers(text: &str) -> Vec<u64> {
        text.split(|c: char| !c.is_ascii_digit()).filter_map(|part| part.parse().ok()).collect()
    }
    fn rank(version: &str) -> (Vec<u64>, bool, &str, Vec<u64>) {
        let (release, pre_release) = version.split_once('-').unwrap_or((version, ""));
        let kind = pre_release.split(|c: char| !c.is_ascii_alphabetic()).next().unwrap_or_default();
        (numbers(release), pre_release.is_empty(), kind, numbers(pre_release))
    }
    !other.is_empty() && rank(one) < rank(other)
}

/// An upgrade from a file keeps the script of an earlier release, which may print the address of a mirror as it is.
fn without_passwords(message: &str) -> String {
    let hide = |word: &str| match (word.split_once("://"), word.rsplit_once('@')) {
        (Some((scheme, _)), Some((_, rest))) => format!("{scheme}://{rest}"),
        _ => word.to_owned(),
    };
    message.split(' ').map(hide).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        let versions = ["0.9.0", "0.10.0-beta.3", "0.10.0-rc.2", "0.10.0-rc.10", "0.10.0", "1.0.0"];
        let versions = versions.map(|skiff| format!("v1.36.2+skiff{skiff}"));
        for (at, one) in versions.iter().enumerate() {
            for (other_at, other) in versions.iter().enumerate() {
                assert_eq!(is_older(one, other), at < other_at, "{one} {other}");
            }
        }
    }
}
