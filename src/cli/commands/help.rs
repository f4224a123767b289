//! What helps with the command line itself: `skiff version`, `skiff completion`, and the hint for commands of kubectl.

use std::ffi::OsString;

use anyhow::Result;
use clap::error::ErrorKind as UsageKind;
use serde_json::json;

use skiff_admin::output::{print, quoted};
use skiff_base::{platform, version};
use skiff_config::help::{self, Shell};
use skiff_config::status::Output;

pub fn print_version(output: Output) -> Result<()> {
    let mut facts = json!({
        "version": version::VERSION,
        "skiff": env!("CARGO_PKG_VERSION"),
        "kubernetes": version::KUBERNETES,
        "platform": platform::name(),
    });
    // `install.sh` installs the distribution's runtime for a binary without this field.
    if let Some(payload) = skiff_runtime::embedded::own_payload()? {
        facts["runtime"] = payload.id().into();
    }
    match output {
        Output::Text => print(format!("skiff {}\n", version::VERSION)),
        Output::Json => print(format!("{facts:#}\n")),
    }
}

pub fn print_completion(shell: Shell) -> Result<()> {
    let shell = match shell {
        Shell::Bash => clap_complete::Shell::Bash,
        Shell::Zsh => clap_complete::Shell::Zsh,
        Shell::Fish => clap_complete::Shell::Fish,
    };
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut help::commands(), "skiff", &mut script);
    print(script)
}

/// Replaces the usage error for a command line that is meant for kubectl. `args` begin with the program's name.
pub fn with_kubectl_hint(error: anyhow::Error, args: &[OsString]) -> anyhow::Error {
    let kind = error.downcast_ref::<clap::Error>().map(clap::Error::kind);
    let words: Vec<String> = args.iter().skip(1).map(|arg| arg.to_string_lossy().into_owned()).collect();
    let is_own = || words.first().is_some_and(|name| help::commands().find_subcommand(name).is_some());
    let is_unknown = matches!(kind, Some(UsageKind::InvalidSubcommand | UsageKind::UnknownArgument));
    if !is_unknown || is_own() || !skiff_kubectl::is_kubectl_command(&words) {
        return error;
    }

    let line = words.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" ");
    let message = format!("that is a command of kubectl, which is built in:\n\n  skiff kubectl {line}\n");
    clap::Error::raw(UsageKind::InvalidSubcommand, message).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(args: &[&str]) -> String {
        let args: Vec<OsString> = ["skiff"].iter().chain(args).map(OsString::from).collect();
        with_kubectl_hint(skiff_config::parse(args.clone()).unwrap_err(), &args).to_string()
    }

    #[test]
    fn commands_of_kubectl_get_a_hint() {
        assert!(error_of(&["get", "pods", "-l", "a in (b)"]).contains("\n  skiff kubectl get pods -l 'a in (b)'\n"));
        assert!(error_of(&["-n", "web", "get", "pods"]).contains("skiff kubectl -n web get pods"));
    }

    #[test]
    fn other_mistakes_keep_their_error() {
        assert!(error_of(&["sever"]).contains("'server'"));
        assert!(!error_of(&["version", "--client"]).contains("kubectl"));
    }
}
