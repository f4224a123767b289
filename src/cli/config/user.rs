//! The defaults of a user without root: a server of their own, with its files in their home directory.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Arg, Command};
use nix::unistd::{AccessFlags, access, geteuid};

use super::host::flag_value;
use super::{CONFIG_FILE, DATA_DIR, local};

/// What `--data-dir` and `--config` stand for when nothing sets them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Defaults {
    pub data_dir: PathBuf,
    pub config_file: PathBuf,
}

impl Defaults {
    fn of_machine() -> Self {
        Self { data_dir: DATA_DIR.into(), config_file: CONFIG_FILE.into() }
    }

    /// For commands that work with a server. The user's own comes first, once it has been started.
    pub(crate) fn of_client() -> Self {
        Self::of_user().filter(|own| own.data_dir.join("server").exists()).unwrap_or_else(Self::of_machine)
    }

    /// `None` for root, and for an account that has been given the machine's data directory.
    fn of_user() -> Option<Self> {
        if is_root() || may_write(Path::new(DATA_DIR)) {
            return None;
        }
        Self::in_home(skiff_base::home::directory()?, |name| std::env::var_os(name))
    }

    fn in_home(home: PathBuf, variable: impl Fn(&str) -> Option<OsString>) -> Option<Self> {
        // The XDG specification has relative paths ignored.
        let base = |name: &str, default: &str| {
            variable(name).map(PathBuf::from).filter(|dir| dir.is_absolute()).unwrap_or_else(|| home.join(default))
        };
        let own = Self {
            data_dir: base("XDG_DATA_HOME", ".local/share").join("skiff"),
            config_file: base("XDG_CONFIG_HOME", ".config").join("skiff/config.yaml"),
        };
        own.data_dir.is_absolute().then_some(own)
    }
}

/// Whether this process can run a node. A service may have the capability without being root.
pub fn is_privileged() -> bool {
    const CAP_SYS_ADMIN: u32 = 21;
    is_root() || skiff_runtime::containerd::has_capability(CAP_SYS_ADMIN)
}

/// This crate's tests expect the settings of root, whoever runs them. `tests/cluster/node` tries those of a user.
fn is_root() -> bool {
    cfg!(test) || geteuid().is_root()
}

/// Gives the subcommand in `args` the defaults of this user.
pub(crate) fn with_defaults(cli: Command, args: &[OsString]) -> Command {
    let defaults = match args.get(1).and_then(|name| name.to_str()) {
        Some("agent") => return cli,
        Some("server") => Defaults::of_user().unwrap_or_else(Defaults::of_machine),
        _ => Defaults::of_client(),
    };
    if defaults == Defaults::of_machine() || has_chosen_data_dir(&cli, args) {
        return cli;
    }
    replace_defaults(cli, &defaults)
}

/// Such an account goes on reading the machine's configuration.
fn has_chosen_data_dir(cli: &Command, args: &[OsString]) -> bool {
    let flags: Vec<String> = args.iter().map(|arg| arg.to_string_lossy().into_owned()).collect();
    if flag_value(&flags, "data-dir", 'd').is_some() || std::env::var_os("SKIFF_DATA_DIR").is_some() {
        return true;
    }
    // The file of somebody else's server may be invalid.
    let Ok(settings) = local::read(cli, Path::new(CONFIG_FILE), false) else { return false };
    local::last(&settings, "data-dir").is_some_and(|dir| may_write(Path::new(dir)))
}

fn may_write(dir: &Path) -> bool {
    dir.ancestors().find(|dir| dir.exists()).is_some_and(|dir| access(dir, AccessFlags::W_OK).is_ok())
}

fn replace_defaults(command: Command, defaults: &Defaults) -> Command {
    let replace = |arg: Arg| {
        let own = match arg.get_default_values() {
            [default] if default == DATA_DIR => &defaults.data_dir,
            [default] if default == CONFIG_FILE => &defaults.config_file,
            _ => return arg,
        };
        // clap takes only static text, and a process parses its command line once.
        arg.default_value(&*own.clone().into_os_string().leak())
    };
    command.mut_args(replace).mut_subcommands(|inner| replace_defaults(inner, defaults))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::commands::Cli;

    #[test]
    fn all_commands_of_a_user_agree_on_the_directory() {
        let variable = |name: &str| Some(if name == "XDG_DATA_HOME" { "relative" } else { "/xdg" }.into());
        let own = Defaults::in_home("/home/zoe".into(), variable).unwrap();
        assert_eq!(own.config_file, Path::new("/xdg/skiff/config.yaml"));

        for line in ["skiff server", "skiff status", "skiff certificate list"] {
            let mut matches = replace_defaults(Cli::command(), &own).get_matches_from(line.split(' '));
            while let Some((_, inner)) = matches.remove_subcommand() {
                matches = inner;
            }
            assert_eq!(matches.get_one::<PathBuf>("data_dir").unwrap(), Path::new("/home/zoe/.local/share/skiff"));
        }
    }
}
