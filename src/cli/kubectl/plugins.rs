//! Plugins: programs such as `kubectl-foo` in `$PATH`.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

use super::prelude::*;
use super::verbs::KUBECTL;

pub const COMMANDS: &[Command] = &[Command {
    name: "plugin list",
    usage: "",
    about: "List the plugins in $PATH",
    flags: &["--name-only  Omit the directories"],
    run: list,
}];

/// Replaces this process by the plugin that most of the leading words name, at least `words_min`.
pub fn run_if_found(program: &str, words: &[String], words_min: usize) -> Result<()> {
    let leading = words.iter().take_while(|word| !word.starts_with('-') && !word.contains('/'));
    let leading: Vec<_> = leading.map(|word| word.replace('-', "_")).collect();
    for len in (words_min..=leading.len()).rev() {
        if let Some(file) = find_program(&format!("{program}-{}", leading[..len].join("-"))) {
            bail!("cannot run {}: {}", file.display(), std::process::Command::new(&file).args(&words[len..]).exec());
        }
    }
    Ok(())
}

/// The file that a shell would run.
pub fn find_program(name: &str) -> Option<PathBuf> {
    if name.contains('/') {
        return Some(name.into());
    }
    directories().iter().map(|dir| dir.join(name)).find(|file| is_executable(file))
}

fn directories() -> Vec<PathBuf> {
    let mut dirs = Vec::new();
    for dir in std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()) {
        if dir.is_dir() && !dirs.contains(&dir) {
            dirs.push(dir);
        }
    }
    dirs
}

fn is_executable(file: &Path) -> bool {
    file.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

fn list(cx: &Context) -> Result<()> {
    let mut plugins = Vec::new();
    for dir in directories() {
        let mut names: Vec<_> =
            dir.read_dir().into_iter().flatten().flatten().flat_map(|entry| entry.file_name().into_string()).collect();
        names.retain(|name| name.starts_with("kubectl-") && dir.join(name).is_file());
        names.sort();
        plugins.extend(names.into_iter().map(|name| (dir.join(&name), name)));
    }
    ensure!(!plugins.is_empty(), "unable to find any kubectl plugins in your PATH");
    outln!("The following compatible plugins are available:\n");
    for (file, name) in plugins {
        let path = file.display().to_string();
        outln!("{}", if cx.on("name-only") { &name } else { &path });
        let words: Vec<_> = name.split('-').skip(1).map(String::from).collect();
        let problem = match (find_program(&name), KUBECTL.find(&words)) {
            _ if !is_executable(&file) => format!("{path} is not executable"),
            (Some(first), _) if first != file => {
                format!("{path} is overshadowed by a similarly named plugin: {}", first.display())
            }
            (_, Some((command, rest))) if command.name != "create" || rest.is_empty() => {
                format!("{name} overwrites existing command: \"kubectl {}\"", command.path().join(" "))
            }
            _ => continue,
        };
        cx.fail(&anyhow!(Verbatim(format!("  - warning: {problem}"))));
    }
    Ok(())
}
