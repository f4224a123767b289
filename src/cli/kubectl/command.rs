//! Tables of commands: dispatch, help and plugins.

use std::ffi::OsString;

use super::args::{self, Args, Flag};
use super::kuberc::Kuberc;
use super::prelude::*;
use super::print::columns;
use super::{error, output, plugins};

pub struct Command {
    /// The words that select the command. `|` separates aliases: `create configmap|cm`.
    pub name: &'static str,
    /// Positional arguments; empty if there are none. With `-- `, arguments after `--` are kept apart.
    pub usage: &'static str,
    pub about: &'static str,
    /// Flag tables, see [`args`].
    pub flags: &'static [&'static str],
    pub run: fn(&Context) -> Result<()>,
}

pub struct Program {
    pub name: &'static str,
    pub global_flags: &'static str,
    pub commands: &'static [&'static [Command]],
}

impl Command {
    /// The words of the name, without aliases.
    pub fn path(&self) -> Vec<&'static str> {
        self.name.split(' ').filter_map(|word| word.split('|').next()).collect()
    }

    /// How many of the leading `words` match the name.
    pub(crate) fn matching(&self, words: &[&str]) -> usize {
        self.name.split(' ').zip(words).take_while(|(names, word)| names.split('|').any(|name| name == **word)).count()
    }
}

impl Program {
    /// Runs a command line and returns the exit code.
    pub fn run(&self, args: &[OsString]) -> u8 {
        let Err(error) = self.dispatch(args) else { return 0 };
        if let Some(Exit(code)) = error.downcast_ref() {
            return *code;
        }
        eprintln!("{}", output::escape(&error::message(&error)));
        1
    }

    pub fn all(&self) -> impl Iterator<Item = &'static Command> {
        self.commands.iter().copied().flatten()
    }

    pub fn flags(&self, command: &Command) -> Vec<Flag> {
        args::flags(&[command.flags, &[self.global_flags, "-h, --help"]].concat())
    }

    /// Finds the command with the longest matching name. Returns it with the other arguments.
    pub fn find(&self, words: &[String]) -> Option<(&'static Command, Vec<String>)> {
        let candidates = self.all().filter_map(|command| {
            let places = positional(words, &self.flags(command));
            let names: Vec<_> = places.iter().map(|at| words[*at].as_str()).collect();
            let len = command.path().len();
            (command.matching(&names) == len).then(|| (command, places[..len].to_vec()))
        });
        let (command, places) = candidates.max_by_key(|(_, places)| places.len())?;
        Some((command, (0..words.len()).filter(|at| !places.contains(at)).map(|at| words[at].clone()).collect()))
    }

    /// The positional arguments of a command line that names no command.
    pub fn names<'a>(&self, words: &'a [String]) -> Vec<&'a str> {
        positional(words, &args::flags(&[self.global_flags])).iter().map(|at| words[*at].as_str()).collect()
    }

    fn dispatch(&self, args: &[OsString]) -> Result<()> {
        let words =
            args.iter().map(|arg| arg.clone().into_string().map_err(|arg| anyhow!("argument {arg:?} is not UTF-8")));
        let mut words = words.collect::<Result<Vec<_>>>()?;
        if words.first().is_some_and(|word| word == "help") {
            words[0] = "--help".into();
        }
        let kuberc = if self.name == "kubectl" { Kuberc::for_command_line(&words)? } else { Kuberc::default() };
        let alias = self.expand_alias(&kuberc, &mut words);
        let Some((command, rest)) = self.find(&words) else { return self.without_command(&words) };
        if command.name == "create" {
            plugins::run_if_found(self.name, &words, 2)?;
        }
        let see = format!("See '{} {} --help' for usage.", self.name, command.path().join(" "));
        let parsed = Args::parse(
            &rest,
            &self.flags(command),
            command.usage.ends_with(" COMMAND [ARG...]") && !command.usage.contains("-- "),
        );
        let mut args = parsed.map_err(|error| anyhow!("{error}\n{see}"))?;
        if args.on("help") {
            self.help(command);
            return Ok(());
        }
        let defaults = kuberc.content.find("defaults", "command", &command.path().join(" "));
        for option in alias.unwrap_or(defaults).items("options") {
            args.set_default(&self.flags(command), option.text("name"), &option.show("default")).context("kuberc")?;
        }
        if !command.usage.contains("-- ") {
            args.words.append(&mut args.trailing);
        }
        ensure!(
            args.words.is_empty() || !command.usage.is_empty(),
            "unexpected arguments: [{}]\n{see}",
            args.words.join(" ")
        );
        let cx = Context::new(command, args)?;
        (command.run)(&cx)?;
        cx.finish()
    }

    /// Replaces an alias by its command and arguments, and returns it. An alias cannot hide a command.
    fn expand_alias<'a>(&self, kuberc: &'a Kuberc, words: &mut Vec<String>) -> Option<&'a Tree> {
        let at = *positional(words, &args::flags(&[self.global_flags])).first()?;
        let alias = kuberc.content.find("aliases", "name", &words[at]);
        if alias.is_null() || self.all().any(|command| command.matching(&[&words[at]]) > 0) {
            return None;
        }
        words.splice(
            at..=at,
            alias.text("command").split_whitespace().map(String::from).chain(alias.strings("prependArgs")),
        );
        words.extend(alias.strings("appendArgs"));
        Some(alias)
    }

    /// Lists the commands of a group, or runs a plugin such as `kubectl-foo`.
    fn without_command(&self, words: &[String]) -> Result<()> {
        let names = self.names(words);
        if names == ["options"] {
            print_flags("Global flags", &[self.global_flags]);
            return Ok(());
        }
        if self.all().any(|command| command.matching(&names) == names.len()) {
            Args::parse(words, &args::flags(&[self.global_flags, "-h, --help"]), false)?;
            outln!("Usage: {} COMMAND [flags]", self.name);
            self.print_commands(&names);
            print_flags("Global flags", &[self.global_flags]);
            return Ok(());
        }
        plugins::run_if_found(self.name, words, 1)?;
        let known = self.all().map(|command| command.matching(&names)).max().unwrap_or(0);
        let (group, unknown) = (&names[..known], names[known]);
        let siblings = self.all().filter(|command| command.matching(group) == known);
        let mut similar: Vec<_> = siblings
            .filter_map(|command| command.path().get(known).copied())
            .filter(|name| is_similar(unknown, name))
            .collect();
        similar.dedup();
        let hint = if similar.is_empty() { "" } else { "\n\nDid you mean this?\n\t" };
        bail!(
            "unknown command {unknown:?} for {:?}{hint}{}",
            [&[self.name], group].concat().join(" "),
            similar.join("\n\t")
        )
    }

    fn help(&self, command: &Command) {
        outln!("{}\n\nUsage: {} {} [flags] {}", command.about, self.name, command.path().join(" "), command.usage);
        self.print_commands(&command.path());
        print_flags("Flags", command.flags);
        if self.all().count() == 1 {
            return print_flags("Global flags", &[self.global_flags]);
        }
        outln!("\n\"{} options\" lists the global flags.", self.name);
    }

    fn print_commands(&self, group: &[&str]) {
        let below =
            self.all().filter(|command| command.matching(group) == group.len() && command.path().len() > group.len());
        let rows: String =
            below.map(|command| format!("  {}\t{}\n", command.path().join(" "), command.about)).collect();
        if !rows.is_empty() {
            columns::print(&format!("\nCommands:\n{rows}"));
        }
    }
}

fn positional(words: &[String], flags: &[Flag]) -> Vec<usize> {
    let (mut places, mut at) = (Vec::new(), 0);
    while let Some(word) = words.get(at).filter(|word| *word != "--") {
        if !word.starts_with('-') {
            places.push(at);
        }
        at += 1 + usize::from(flags.iter().any(|flag| flag.consumes_next(word)));
    }
    places
}

fn print_flags(title: &str, tables: &[&str]) {
    let lines = tables.iter().flat_map(|table| table.lines()).map(str::trim).filter(|line| !line.is_empty());
    let row = |line: &str| {
        format!("  {}{}\n", if line.starts_with("--") { "    " } else { "" }, line.replacen("  ", "\t", 1))
    };
    columns::print(&format!("\n{title}:\n{}", lines.map(row).collect::<String>()));
}

/// Whether `typed` is the start of `name`, has up to two typos, or is what other tools call it.
fn is_similar(typed: &str, name: &str) -> bool {
    fn is_within(a: &[u8], b: &[u8], edits: usize) -> bool {
        match (a, b) {
            ([x, a @ ..], [y, b @ ..]) if x == y => is_within(a, b, edits),
            ([_, c @ ..], [_, d @ ..]) => {
                edits > 0 && [(c, d), (a, d), (c, b)].iter().any(|(a, b)| is_within(a, b, edits - 1))
            }
            _ => a.len() + b.len() <= edits,
        }
    }
    matches!((typed, name), ("list" | "ps", "get") | ("rm", "delete"))
        || name.starts_with(typed)
        || is_within(typed.as_bytes(), name.as_bytes(), 2)
}
