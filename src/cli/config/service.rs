//! The flags and variables of this machine's installed server, as defaults for the other subcommands.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::OnceLock;

use clap::Command;
use clap::parser::ValueSource;

use super::file::Settings;
use super::merge::{self, alternative};

static READER: OnceLock<fn() -> Option<ServiceCommand>> = OnceLock::new();

/// How the init system starts a server.
pub struct ServiceCommand {
    pub flags: Vec<String>,
    pub variables: BTreeMap<String, String>,
}

/// Says how to find the installed server. The crate that knows init systems depends on this one.
pub fn find_with(reader: fn() -> Option<ServiceCommand>) {
    let _ = READER.set(reader);
}

pub(crate) fn installed() -> Option<ServiceCommand> {
    // Other users may have a server of their own.
    READER.get().filter(|_| nix::unistd::geteuid().is_root())?()
}

impl ServiceCommand {
    /// Returns the settings of the service by the names of the server's flags, without those of its files.
    pub(crate) fn settings(&self, cli: &Command) -> Settings {
        let mut settings = Settings::new();
        let Some(server) = cli.find_subcommand("server") else { return settings };

        // The server itself reports flags that it does not understand.
        let args = std::iter::once("server").chain(self.flags.iter().map(String::as_str)).map(OsString::from);
        let args = merge::translate_command_line(server, args.collect()).ok();
        let given = args.and_then(|args| server.clone().ignore_errors(true).try_get_matches_from(args).ok());

        for arg in server.get_arguments() {
            let id = arg.get_id().as_str();
            let flag = given.as_ref().filter(|given| given.value_source(id) == Some(ValueSource::CommandLine));
            let flag = flag.and_then(|given| given.get_raw(id)?.next_back()?.to_str());
            // Only the init system knows what it puts there.
            let flag = flag.filter(|value| !value.starts_with('$') && !value.contains("${"));
            let variable = arg.get_env().and_then(|name| self.variables.get(name.to_str()?));
            if let Some((name, value)) = arg.get_long().zip(flag.or(variable.map(String::as_str))) {
                settings.insert(name.to_owned(), vec![value.to_owned()]);
            }
        }
        settings
    }
}

/// Gives the settings of the service precedence over those of the files, as the server does.
pub(crate) fn overlay(files: &mut Settings, service: Settings) {
    files.retain(|key, _| !alternative(key).is_some_and(|other| service.contains_key(other)));
    files.extend(service);
}
