//! Reads how another distribution's services start it, from the files of systemd and OpenRC below a root.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::environment::EnvironmentFile;
use super::layout::{entries, file_name};
use super::options::Variables;
use super::overrides::command_in;
use super::quoting::split_words;
use skiff_config::host::flag_value;

/// Later directories win.
const UNIT_DIRS: [&str; 4] =
    ["lib/systemd/system", "usr/lib/systemd/system", "usr/local/lib/systemd/system", "etc/systemd/system"];

/// A service of k3s or k0s.
pub struct ForeignService {
    pub file: PathBuf,
    /// Variables are expanded as far as the files set them.
    pub arguments: Vec<String>,
    pub variables: Variables,
}

impl ForeignService {
    /// The services whose names begin with `program`, as those of its installer do.
    pub fn all(root: &Path, program: &str) -> Result<Vec<Self>> {
        let named = |dir: &str| entries(&root.join(dir)).into_iter().filter(|it| file_name(it).starts_with(program));

        let units =
            UNIT_DIRS.into_iter().flat_map(named).filter(|it| it.is_file() && file_name(it).ends_with(".service"));
        let units: BTreeMap<String, PathBuf> = units.map(|unit| (file_name(&unit).into_owned(), unit)).collect();
        let mut services = Vec::new();
        for (name, unit) in units {
            services.push(of_unit(root, &name, &unit).with_context(|| format!("cannot read {}", unit.display()))?);
        }
        for script in named("etc/init.d").filter(|script| script.is_file()) {
            services.push(of_script(root, &script).with_context(|| format!("cannot read {}", script.display()))?);
        }
        Ok(services)
    }

    /// The value of a flag, or else of its variable.
    pub fn setting(&self, long: &str, short: char, variable: &str) -> Option<&str> {
        let value = flag_value(&self.arguments, long, short).or(self.variables.get(variable).map(String::as_str));
        value.filter(|value| !value.is_empty())
    }
}

fn of_unit(root: &Path, name: &str, unit: &Path) -> Result<ForeignService> {
    let drop_ins = UNIT_DIRS.into_iter().flat_map(|dir| entries(&root.join(dir).join(format!("{name}.d"))));
    let drop_ins: BTreeMap<String, PathBuf> = drop_ins.map(|file| (file_name(&file).into_owned(), file)).collect();
    let mut text = skiff_base::text::read(unit)?;
    for (_, file) in drop_ins.iter().filter(|(name, file)| name.ends_with(".conf") && file.is_file()) {
        text = format!("{text}\n{}", skiff_base::text::read(file)?);
    }

    // Files win over `Environment`.
    let mut variables = Variables::new();
    for assignments in values(&text, "Environment") {
        let words = split_words(assignments)?;
        variables
            .extend(words.iter().filter_map(|it| it.split_once('=')).map(|(name, value)| (name.into(), value.into())));
    }
    for file in values(&text, "EnvironmentFile") {
        let file = file.replace("%N", name.trim_end_matches(".service"));
        variables.extend(variables_in(root, file.trim_start_matches('-'))?);
    }
    Ok(ForeignService { file: unit.to_owned(), arguments: command_in(&text, &variables)?, variables })
}

fn of_script(root: &Path, script: &Path) -> Result<ForeignService> {
    let name = file_name(script);
    let mut variables = Variables::new();
    for file in [format!("/etc/conf.d/{name}"), "/etc/environment".into(), format!("/etc/rancher/k3s/{name}.env")] {
        variables.extend(variables_in(root, &file)?);
    }

    // The value is in quotes, and goes on over several lines.
    let text = skiff_base::text::read(script)?;
    let value = text.split_once("\ncommand_args=\"").and_then(|(_, rest)| rest.split_once("\"\n"));
    let command = value.unwrap_or_default().0.replace("\\\n", " ").replace('\n', " ");

    // Unlike systemd, a shell also splits `${NAME}` into words.
    let is_whole = |word: &&str| word.starts_with("${") && word.ends_with('}');
    let unbraced =
        |word: &str| Some(word).filter(is_whole).map_or(word.to_owned(), |word| word.replace(['{', '}'], ""));
    let command = command.split(' ').map(unbraced).collect::<Vec<_>>().join(" ");
    let arguments = command_in(&format!("ExecStart={command}"), &variables)?;
    Ok(ForeignService { file: script.to_owned(), arguments, variables })
}

fn values<'a>(unit: &'a str, key: &'a str) -> impl Iterator<Item = &'a str> {
    let pairs = unit.lines().filter_map(|line| line.split_once('='));
    pairs.filter(move |(name, value)| name.trim() == key && !value.trim().is_empty()).map(|(_, value)| value.trim())
}

fn variables_in(root: &Path, file: &str) -> Result<Variables> {
    let variables = EnvironmentFile::read(&root.join(file.trim_start_matches('/')))?.all_variables();
    Ok(variables.into_iter().map(|(name, value)| (name.trim_start_matches("export ").to_owned(), value)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIT: &str = "etc/systemd/system/k3s.service";

    fn data_dir(files: &[(&str, &str)]) -> Option<String> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            std::fs::create_dir_all(root.path().join(path).parent().unwrap()).unwrap();
            std::fs::write(root.path().join(path), text).unwrap();
        }
        let services = ForeignService::all(root.path(), "k3s").unwrap();
        services.iter().find_map(|service| service.setting("data-dir", 'd', "K3S_DATA_DIR").map(str::to_owned))
    }

    #[test]
    fn a_unit_names_the_directory_in_its_command_its_drop_ins_or_its_variables() {
        let unit = "EnvironmentFile=-/etc/default/%N\nExecStart=/bin/k3s \\\n    server \\\n\t'--data-dir' \\\n\t'/a b' \\\n\n";
        let drop_in = ("etc/systemd/system/k3s.service.d/a.conf", "ExecStart=\nExecStart=/bin/k3s server $ARGS\n");

        assert_eq!(data_dir(&[(UNIT, unit)]).unwrap(), "/a b");
        assert_eq!(data_dir(&[(UNIT, unit), drop_in]), None);
        assert_eq!(data_dir(&[(UNIT, unit), drop_in, ("etc/default/k3s", "ARGS=-d /c")]).unwrap(), "/c");
        assert_eq!(data_dir(&[(UNIT, unit), drop_in, ("etc/default/k3s", "K3S_DATA_DIR='/d'")]).unwrap(), "/d");
    }

    #[test]
    fn a_script_of_openrc_names_it_in_its_arguments() {
        let installed = "#!/sbin/openrc-run\ncommand_args=\"server \\\n\t'--data-dir=/a' \\\n\n    >>/k3s.log 2>&1\"\n";
        assert_eq!(data_dir(&[("etc/init.d/k3s", installed)]).unwrap(), "/a");

        let packaged = ("etc/init.d/k3s", "#!/sbin/openrc-run\ncommand_args=\"${K3S_EXEC} ${K3S_OPTS}\"\n");
        assert_eq!(data_dir(&[packaged, ("etc/conf.d/k3s", "K3S_OPTS=\"-d /b\"")]).unwrap(), "/b");
    }
}
