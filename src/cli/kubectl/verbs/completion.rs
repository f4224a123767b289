//! `kubectl completion`. The scripts call `kubectl completion candidates` with the words up to the cursor.

use super::KUBECTL;
use crate::args::Args;
use crate::kubeconfig::Kubeconfig;
use crate::prelude::*;

pub const COMMANDS: &[Command] = &[
    Command {
        name: "completion",
        usage: "bash|zsh|fish",
        about: "Print a shell completion script",
        flags: &[],
        run: script,
    },
    Command {
        name: "completion candidates",
        usage: "-- WORD...",
        about: "List the completions of the last word",
        flags: &[],
        run: complete,
    },
];

// Candidates come from the cluster, so the shell must never expand them.
const BASH: &str = r#"__start_kubectl() {
    local line=${COMP_LINE:0:COMP_POINT} words
    read -ra words <<<"$line"
    [[ $line == *' ' ]] && words+=('')
    mapfile -t COMPREPLY < <(kubectl completion candidates -- "${words[@]:1}" 2>/dev/null)
}
complete -o default -F __start_kubectl kubectl"#;
const ZSH: &str = r#"_kubectl() {
    compadd -- ${(f)"$(kubectl completion candidates -- "${(@)words[2,CURRENT]}" 2>/dev/null)"} || _files
}
compdef _kubectl kubectl"#;
const FISH: &str = "complete -c kubectl -a \
    '(kubectl completion candidates -- (commandline -opc)[2..] (commandline -ct) 2>/dev/null)'";

fn script(cx: &Context) -> Result<()> {
    let script = match cx.name()? {
        "bash" => BASH,
        "zsh" => ZSH,
        "fish" => FISH,
        other => bail!("Unsupported shell type {other:?}."),
    };
    outln!("{script}");
    Ok(())
}

fn complete(cx: &Context) -> Result<()> {
    let (last, before) = cx.trailing.split_last().context("a word is required")?;
    let mut found = candidates(cx, before, last)?;
    found.retain(|word| word.starts_with(last) && word.chars().all(|c| c.is_alphanumeric() || "-_./:@".contains(c)));
    found.sort();
    found.dedup();
    found.iter().for_each(|word| outln!("{word}"));
    Ok(())
}

fn candidates(cx: &Context, before: &[String], last: &str) -> Result<Vec<String>> {
    let wants_namespace = matches!(before, [.., flag] if flag == "-n" || flag == "--namespace");
    if matches!(before, [.., word] if word == "--context" || word == "use-context") {
        return Ok(Kubeconfig::load(cx)?
            .merged(false)
            .items("contexts")
            .iter()
            .map(|context| context.show("name"))
            .collect());
    }
    let before = &before[..before.len() - usize::from(wants_namespace)];
    let names = KUBECTL.names(before);
    let below = KUBECTL.all().filter(|command| command.matching(&names) == names.len());
    let subcommands = below.filter_map(|command| Some(command.path().get(names.len())?.to_string())).collect();
    let (command, rest) = KUBECTL.find(before).unwrap_or((cx.command, before.to_vec()));
    let flags = KUBECTL.flags(command);
    if last.starts_with('-') {
        return Ok(flags.iter().map(|flag| format!("--{}", flag.name)).collect());
    }
    let cx = Context::new(command, Args::parse(&[vec!["--request-timeout=5s".into()], rest].concat(), &flags, false)?)?;
    let objects = |kind: &str, prefix: &str| {
        Ok(select::search(&cx, kind, cx.namespace()?, "", "")?
            .iter()
            .map(|object| format!("{prefix}{}", object.name()))
            .collect())
    };
    match (command.usage.get(..3).unwrap_or_default(), cx.words.first(), last.split_once('/')) {
        _ if wants_namespace => objects("namespaces", ""),
        ("TYP" | "POD", _, Some((kind, _))) => objects(kind, &format!("{kind}/")),
        ("TYP", Some(kind), _) => objects(kind, ""),
        ("TYP", None, _) => Ok(cx.discovery()?.resources.iter().map(|resource| resource.plural.clone()).collect()),
        ("POD", None, _) => objects("pods", ""),
        ("NOD", ..) => objects("nodes", ""),
        _ => Ok(subcommands),
    }
}
