//! Help texts. `-h` of `server` and `agent` shows the common flags, `--help` all of them.

#[cfg(test)]
mod reference_tests;

use std::ffi::OsString;

use clap::{Arg, Command, ValueEnum};

pub(crate) const OVERVIEW: &str = "\
Clients, each with its own --help: skiff kubectl, skiff logs, skiff crictl, skiff ctr

Examples:
  skiff server               Start a cluster on this machine
  skiff status               See how it is doing
  skiff kubectl get pods -A  List its pods";

pub(crate) const COMPLETION: &str = "\
Examples:
  skiff completion bash >/etc/bash_completion.d/skiff
  skiff completion zsh >\"${fpath[1]}/_skiff\"
  skiff completion fish >~/.config/fish/completions/skiff.fish";

/// The commands with their own parsers, which clap does not know.
const CLIENTS: [(&str, &str); 4] = [
    ("kubectl", "Run kubectl"),
    ("logs", "Search the logs of all containers"),
    ("crictl", "Inspect the containers of this node"),
    ("ctr", "Run containerd's client"),
];

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// What `-h` shows of a command with many flags.
pub(crate) struct Summary {
    command: &'static str,
    flags: &'static [&'static str],
    pub examples: &'static str,
}

pub(crate) const SERVER: Summary = Summary {
    command: "server",
    flags: &[
        "config",
        "data-dir",
        "server",
        "token",
        "tls-san",
        "node-name",
        "node-ip",
        "cluster-cidr",
        "service-cidr",
        "disable",
        "write-kubeconfig-mode",
        "secrets-encryption",
    ],
    examples: "\
Examples:
  Start a cluster:
    skiff server
  With a public name, and a kubeconfig that all users of this machine can read:
    skiff server --tls-san k8s.example.com --write-kubeconfig-mode 644
  Add a server to a cluster; `skiff token` prints the token on the first one:
    skiff server --server https://first:6443 --token TOKEN",
};

pub(crate) const AGENT: Summary = Summary {
    command: "agent",
    flags: &[
        "config",
        "data-dir",
        "server",
        "token",
        "token-file",
        "node-name",
        "node-ip",
        "node-external-ip",
        "flannel-iface",
        "node-label",
        "node-taint",
        "private-registry",
    ],
    examples: "\
Examples:
  Join a cluster; `skiff token` prints the token on a server:
    skiff agent --server https://first:6443 --token TOKEN
  Try the server and the token without joining:
    skiff check agent --server https://first:6443 --token TOKEN",
};

/// All commands with all their flags, for completions.
pub fn commands() -> Command {
    let clients = CLIENTS.map(|(name, about)| Command::new(name).about(about));
    crate::commands::all().subcommands(clients)
}

/// Hides the less common flags if `args` ask for the short help.
///
/// clap's `hide_short_help` would make `--help` twice as long, with a paragraph for each flag.
pub(crate) fn shorten(cli: Command, args: &[OsString]) -> Command {
    let summary = [SERVER, AGENT].into_iter().find(|it| args.get(1).is_some_and(|name| name == it.command));
    let first_help = args.iter().find(|arg| *arg == "-h" || *arg == "--help");
    let Some(summary) = summary.filter(|_| first_help.is_some_and(|arg| arg == "-h")) else { return cli };

    let shown = |arg: Arg| {
        let is_common = arg.get_long().is_some_and(|name| summary.flags.contains(&name));
        arg.hide(!is_common).hide_env(true).help_heading(None::<&str>)
    };
    let rest = format!(
        "{}\n\n`skiff {} --help` lists all flags. Each is also a key in the configuration file.",
        summary.examples, summary.command
    );
    cli.mut_subcommand(summary.command, |command| command.mut_args(shown).after_help(rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn help(command: &str, flag: &str) -> String {
        crate::parse(["skiff", command, flag].map(OsString::from)).unwrap_err().to_string()
    }

    #[test]
    fn the_short_help_has_the_common_flags_and_the_long_one_all() {
        for Summary { command, flags, .. } in [SERVER, AGENT] {
            let short = help(command, "-h");
            for flag in flags {
                assert!(short.contains(&format!("--{flag} ")) || short.contains(&format!("--{flag}\n")), "{flag}");
            }
            assert!(short.contains("Examples:") && !short.contains("--max-pods"), "{short}");

            let long = help(command, "--help");
            assert!(long.contains("Examples:") && long.contains("--max-pods") && long.contains("SKIFF_MAX_PODS"));
        }
    }
}
