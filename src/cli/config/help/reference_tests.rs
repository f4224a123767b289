//! Generates `docs/reference/flags.md` from the definitions of the flags. `UPDATE_EXPECT=1` rewrites the file.

use std::collections::BTreeMap;

use clap::{Arg, Command};

const INTRODUCTION: &str = "\
# Commands and flags

<!-- Generated: UPDATE_EXPECT=1 cargo test -p skiff-config reference -->

A flag overrides its variable, and a variable overrides the configuration file. The keys of that file are the flags of
`server` and `agent` without the dashes. [k3s.md](k3s.md) has the flags of k3s that skiff also accepts, and
[kubectl.md](../tasks/kubectl.md) the built-in clients.

`skiff completion SHELL` prints completions of these commands and flags for bash, zsh or fish.

Commands that talk to a server take the first of these kubeconfigs: `--kubeconfig`, `SKIFF_WRITE_KUBECONFIG`, that of the
server whose `--config` is on the command line, the files in `KUBECONFIG`, that of this machine's server,
`~/.kube/config`. [laptop.md](../tasks/laptop.md#which-cluster-a-command-takes) has the details. `skiff ui` and
[`skiff status`](../tasks/status.md) state their own order below.
";

#[derive(Default)]
struct Reference {
    text: String,
    /// The command that had each row first.
    rows: BTreeMap<String, String>,
}

impl Reference {
    fn add(&mut self, name: &str, command: &Command) {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        self.text += &format!("\n## {name}\n\n{}.\n", escape(&about));

        let mut sections: Vec<(Option<&str>, Vec<&Arg>)> = Vec::new();
        for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
            match sections.iter_mut().find(|(heading, _)| *heading == arg.get_help_heading()) {
                Some((_, args)) => args.push(arg),
                None => sections.push((arg.get_help_heading(), vec![arg])),
            }
        }
        for (heading, args) in sections {
            self.text.extend(heading.map(|heading| format!("\n### {heading}\n")));
            self.add_flags(name, &args);
        }

        for inner in command.get_subcommands() {
            self.add(&format!("{name} {}", inner.get_name()), inner);
        }
    }

    /// A flag that an earlier command has too is only named.
    fn add_flags(&mut self, command: &str, args: &[&Arg]) {
        let mut table = String::new();
        let mut repeated = BTreeMap::<String, Vec<String>>::new();
        for arg in args {
            let row = row(arg);
            match (self.rows.get(&row), arg.get_long()) {
                (Some(first), Some(flag)) => repeated.entry(first.clone()).or_default().push(format!("`--{flag}`")),
                _ => {
                    table += &row;
                    self.rows.insert(row, command.to_owned());
                }
            }
        }

        if !table.is_empty() {
            self.text += &format!("\n| flag | variable | default | meaning |\n| --- | --- | --- | --- |\n{table}");
        }
        for (first, flags) in repeated {
            self.text += &format!("\nAs for [{first}](#{}): {}.\n", first.replace(' ', "-"), flags.join(", "));
        }
    }
}

fn row(arg: &Arg) -> String {
    let takes_values = arg.get_action().takes_values();
    let value = arg.get_value_names().and_then(<[_]>::first).filter(|_| takes_values).map(ToString::to_string);
    let names = [arg.get_short().map(|it| format!("-{it},")), arg.get_long().map(|it| format!("--{it}")), value];
    let name = names.into_iter().flatten().collect::<Vec<_>>().join(" ");

    let variable = arg.get_env().map(|name| name.to_string_lossy()).unwrap_or_default();
    let defaults: Vec<_> = arg.get_default_values().iter().map(|value| value.to_string_lossy()).collect();

    // A default that is not a fixed value is described at the end of the help.
    let help = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
    let (help, default) = match help.strip_suffix(']').and_then(|help| help.rsplit_once(" [default: ")) {
        Some((help, default)) => (help, escape(default)),
        None => (help.as_str(), code(&defaults.join(","))),
    };

    let choices: Vec<_> = arg.get_possible_values().iter().map(|value| code(value.get_name())).collect();
    let mut meaning = escape(help);
    if takes_values && !choices.is_empty() {
        meaning += &format!(": {}", choices.join(", "));
    }
    format!("| {} | {} | {default} | {meaning} |\n", code(&name), code(&variable))
}

fn code(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("`{}`", text.replace('|', "\\|")) }
}

/// Keeps Markdown from reading a help text as markup, except for its code spans.
fn escape(text: &str) -> String {
    let part = |(at, part): (usize, &str)| match at % 2 {
        0 => part.replace('*', "\\*").replace('<', "\\<"),
        _ => part.to_owned(),
    };
    text.split('`').enumerate().map(part).collect::<Vec<_>>().join("`").replace('|', "\\|").replace('\n', " ")
}

#[test]
fn the_reference_is_current() {
    let mut reference = Reference { text: INTRODUCTION.to_owned(), ..Reference::default() };
    for command in crate::commands::all().get_subcommands() {
        reference.add(&format!("skiff {}", command.get_name()), command);
    }
    expect_test::expect_file![concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/flags.md")]
        .assert_eq(&reference.text);
}
