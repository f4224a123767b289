//! A service of skiff, and how an installed one is read from the files of its init system.

use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use super::environment::EnvironmentFile;
use super::init::InitSystem;
use super::layout::{ETC_DIR, Layout, ServiceFiles, entries, file_name};
use super::options::{Variables, is_service_name};
use super::quoting::{quote, quote_for_unit, split_words};
use skiff_config::host::Locations;

/// The characters before a program in `ExecStart` that say how systemd runs it.
pub const COMMAND_PREFIXES: [char; 3] = ['-', '+', '!'];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Server,
    Agent,
}

#[derive(Clone, Debug)]
pub struct Service {
    pub name: String,
    pub role: Role,
    /// What an installed one runs. In a unit that was written by hand, it may have any name.
    pub program: Option<PathBuf>,
    /// The arguments after the role.
    pub flags: Vec<String>,
    /// The role and the flags as an installed unit has them. An edited one may use systemd's specifiers and variables.
    pub unit_arguments: Option<String>,
    pub variables: Variables,
    pub layout: Layout,
}

impl Role {
    pub(crate) const ALL: [Self; 2] = [Self::Server, Self::Agent];

    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.as_str() == word)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Agent => "agent",
        }
    }

    pub(crate) fn default_name(self) -> &'static str {
        match self {
            Self::Server => "skiff",
            Self::Agent => "skiff-agent",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Service {
    /// The names of the installed services, also of one that was set up by hand from the units in `systemd/`.
    pub(crate) fn installed_names(init: InitSystem, layout: &Layout) -> Vec<String> {
        let files = entries(Path::new(ETC_DIR));
        let with_file = files.iter().filter_map(|file| Some(file_name(file).strip_suffix(".env")?.to_owned()));
        let mut names: Vec<String> = with_file.chain(Role::ALL.map(|role| role.default_name().to_owned())).collect();
        names.sort();
        names.dedup();

        names.retain(|name| {
            let files = ServiceFiles::of(name);
            let is_installed =
                || init.find_unit(layout, name).is_some() || files.runner.is_file() || files.openrc_script.is_file();
            is_service_name(name) && is_installed()
        });
        names
    }

    /// `layout` says where to look for its unit first.
    pub fn read(init: InitSystem, layout: &Layout, name: &str) -> Result<Self> {
        let files = ServiceFiles::of(name);
        let text_of =
            |path: &Path| skiff_base::text::read(path).with_context(|| format!("cannot read {}", path.display()));

        let unit = init.find_unit(layout, name);
        let exec_start = unit.as_deref().map(text_of).transpose()?.map(|text| exec_start(&text));
        let line = match &exec_start {
            // A root that is not booted has both.
            _ if files.runner.is_file() && (init != InitSystem::Systemd || unit.is_none()) => {
                runner_command(&text_of(&files.runner)?)
            }
            Some(line) => line.trim_start_matches(COMMAND_PREFIXES).replace("$$", "$").replace("%%", "%"),
            None => openrc_command(&text_of(&files.openrc_script)?),
        };

        let words = split_words(&line).unwrap_or_default();
        let (Some(program), Some(role)) = (words.first(), words.get(1).and_then(|word| Role::parse(word))) else {
            bail!("cannot tell whether the installed service {name} is a server or an agent; repair or remove it");
        };
        let parent = |path: &Path| path.parent().filter(|dir| dir.is_absolute()).map(PathBuf::from);
        Ok(Self {
            name: name.to_owned(),
            role,
            program: Some(program.into()),
            flags: words[2..].to_vec(),
            unit_arguments: exec_start
                .map(|line| after_first_word(line.trim_start_matches(COMMAND_PREFIXES)).to_owned()),
            variables: EnvironmentFile::read(&files.environment)?.given_variables(&files)?,
            layout: Layout {
                bin_dir: parent(Path::new(program)).unwrap_or_else(|| layout.bin_dir.clone()),
                systemd_dir: unit.as_deref().and_then(parent).unwrap_or_else(|| layout.systemd_dir.clone()),
            },
        })
    }

    /// Whether these are the arguments of its process, with the program first.
    pub(crate) fn is_started_by(&self, arguments: &[String]) -> bool {
        let [program, role, flags @ ..] = arguments else { return false };
        self.program.as_deref() == Some(Path::new(program)) && role == self.role.as_str() && flags == self.flags
    }

    pub fn files(&self) -> ServiceFiles {
        ServiceFiles::of(&self.name)
    }

    pub fn locations(&self) -> Result<Locations> {
        Locations::of(&self.flags, &self.variables)
    }

    pub(crate) fn shell_arguments(&self) -> String {
        self.arguments(|flag| quote(flag))
    }

    pub(crate) fn unit_arguments(&self) -> String {
        self.unit_arguments.clone().unwrap_or_else(|| self.arguments(quote_for_unit))
    }

    fn arguments(&self, quote: impl Fn(&str) -> String) -> String {
        self.flags.iter().fold(self.role.to_string(), |line, flag| format!("{line} {}", quote(flag)))
    }
}

/// The last `ExecStart`, on one line.
pub fn exec_start(unit: &str) -> String {
    // systemd skips a comment also between continued lines, whether or not it ends with a backslash.
    let lines: Vec<&str> = unit.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])).collect();
    let joined = (lines.join("\n") + "\n").replace("\\\n", " ");

    let last = joined.lines().rev().filter_map(|line| line.split_once('=')).find(|(key, _)| key.trim() == "ExecStart");
    last.map_or("", |(_, command)| command.trim_start()).to_owned()
}

fn after_first_word(line: &str) -> &str {
    let rest = match line.strip_prefix('"') {
        Some(quoted) => quoted.split_once('"'),
        None => line.split_once(' '),
    };
    rest.unwrap_or_default().1.trim_start()
}

pub fn runner_command(script: &str) -> String {
    // The first release ran skiff in a loop.
    fn in_loop(line: &str) -> Option<&str> {
        line.strip_prefix("    ")?.strip_suffix(" &").filter(|command| command.contains("/skiff "))
    }
    let joined = script.replace("\\\n", "");
    let command = joined.lines().rev().find_map(|line| line.strip_prefix("exec ").or_else(|| in_loop(line)));
    command.unwrap_or_default().to_owned()
}

/// The first release had the command in the script of the service.
fn openrc_command(script: &str) -> String {
    let value =
        |key: &str| script.lines().find_map(|line| split_words(line.strip_prefix(key)?).ok()).unwrap_or_default();
    [value("command="), value("command_args=")].concat().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_between_continued_lines_are_no_part_of_the_command() {
        let unit = "# a \\\nExecStart=/skiff server\\\n# --debug\n-d /new\\\n  ; -d /old \\\n--witness\n";
        assert_eq!(exec_start(unit), "/skiff server -d /new --witness");
    }

    #[test]
    fn the_command_is_found_in_the_files_of_each_release() {
        let unit = "[Service]\r\nExecStart=/old\r\nExecStart=\"/a b/skiff\" server\\\r\n--node-name %H\r\n";
        assert_eq!(after_first_word(&exec_start(unit)), "server --node-name %H");

        assert_eq!(runner_command("set +a\nexec '/b/skiff' agent 'x'\n"), "'/b/skiff' agent 'x'");
        assert_eq!(runner_command("while :; do\n    /b/skiff agent \"x\" &\ndone\n"), "/b/skiff agent \"x\"");
        assert_eq!(
            openrc_command("command=\"/b/skiff\"\ncommand_args=\"agent \\\"x y\\\"\"\n"),
            "/b/skiff agent \"x y\""
        );
    }
}
