//! The settings that a server or agent was given, in a form that may go into a bug report.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

pub(crate) const REDACTED: &str = "(redacted)";

/// `name=value` for each flag of the subcommand that the command line, a variable or a file sets.
pub(crate) fn settings(cli: &Command, matches: &ArgMatches) -> Vec<String> {
    let Some((name, matches)) = matches.subcommand() else { return Vec::new() };
    let flags = cli.find_subcommand(name).into_iter().flat_map(Command::get_arguments);

    let mut settings = Vec::new();
    for (arg, flag) in flags.filter_map(|arg| Some((arg, arg.get_long()?))) {
        let id = arg.get_id().as_str();
        let Ok(Some(values)) = matches.try_get_raw(id) else { continue };
        if matches.value_source(id) != Some(ValueSource::DefaultValue) {
            settings.extend(values.map(|value| format!("{flag}={}", shown(arg, &value.to_string_lossy()))));
        }
    }
    settings
}

/// Whether the result of [`settings`] has `flag`.
pub(crate) fn has(settings: &[String], flag: &str) -> bool {
    settings.iter().any(|setting| setting.split_once('=').is_some_and(|(name, _)| name == flag))
}

fn shown(arg: &Arg, value: &str) -> String {
    match super::secrets::is_secret(arg) {
        true => REDACTED.to_owned(),
        false => without_secrets(arg.get_long().unwrap_or_default(), value),
    }
}

/// Hides what looks secret in the value of a flag that nobody has marked as secret.
pub(crate) fn without_secrets(name: &str, value: &str) -> String {
    if ["token", "key", "secret", "password", "header"].iter().any(|word| name.ends_with(word)) {
        return REDACTED.to_owned();
    }

    // Services take credentials in a URL's user, path and query.
    let Some((scheme, rest)) = value.split_once("://").filter(|(scheme, _)| *scheme != "unix") else {
        return value.to_owned();
    };
    let rest = rest.rsplit('@').next().unwrap_or_default();
    match rest.split_once(['/', '?']) {
        Some((host, path)) if !path.is_empty() => format!("{scheme}://{host}/{REDACTED}"),
        _ => format!("{scheme}://{rest}"),
    }
}

#[cfg(test)]
mod tests {
    use crate::tests::server_of;

    #[test]
    fn given_settings_are_listed_without_secrets() {
        let args = "--max-pods 7 --token hush-of-servers --s3-access-key hush --secrets-encryption --server https://me:hush@first:1 \
                    --log-forward-url https://logs/v1/hush --log-forward-header Authorization=hush";
        let mut given = server_of(args).unwrap().given;
        // A suite may run with `SKIFF_RUNTIME_SHIM`.
        given.retain(|setting| !setting.starts_with("config=") && !setting.starts_with("runtime-shim="));
        given.sort();

        let expected = [
            "log-forward-header=(redacted)",
            "log-forward-url=https://logs/(redacted)",
            "max-pods=7",
            "s3-access-key=(redacted)",
            "secrets-encryption=true",
            "server=https://first:1",
            "token=(redacted)",
        ];
        assert_eq!(given, expected);
    }
}
