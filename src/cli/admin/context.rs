//! Selects the context in a kubeconfig, or in a list of them as in `$KUBECONFIG`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};

use skiff_config::local::chosen_context;
use skiff_object::{Tree, TreePath};
use skiff_security::kubeconfig::Kubeconfig;
use skiff_security::kubeconfig::files::{self, File};

pub(crate) fn read(path: &Path) -> Result<Kubeconfig> {
    if path == Path::new(skiff_config::KUBECONFIG_FILE) && matches!(path.try_exists(), Ok(false)) {
        bail!(
            "no server has written it on this machine: run this command on a server, or set --kubeconfig or $KUBECONFIG"
        );
    }
    let config = select(merged(path)?, chosen_context())?;
    Kubeconfig::parse(&config.to_string(), None).map_err(|why| anyhow!(why))
}

/// The namespace of the selected context. A request reports files that cannot be read.
pub fn namespace(path: &Path) -> Option<String> {
    let config = select(merged(path).ok()?, chosen_context()).ok()?;
    let current = config.items("contexts").iter().find(|entry| entry.text("name") == config.text("current-context"))?;
    Some(current.text("context.namespace").to_owned()).filter(|name| !name.is_empty())
}

fn merged(path: &Path) -> Result<Tree> {
    let mut paths: Vec<PathBuf> = std::env::split_paths(path).filter(|path| path.is_file()).collect();
    if paths.is_empty() || path.exists() {
        paths = vec![path.into()];
    }

    let mut contents = Vec::new();
    for path in paths {
        let text =
            skiff_base::text::read(&path).with_context(|| format!("unable to read kubeconfig {}", path.display()))?;
        contents.push(File::parse(path, &text)?.resolved());
    }
    Ok(files::merge(contents))
}

/// Makes `chosen` the current context. Among several contexts, none is guessed.
fn select(mut config: Tree, chosen: Option<&str>) -> Result<Tree> {
    // YAML reads the name of a site such as 12 as a number.
    let name_of = |entry: &Tree| entry["name"].as_str().map_or_else(|| entry["name"].to_string(), str::to_owned);
    let names: Vec<String> = config.items("contexts").iter().map(name_of).collect();
    let has_current = !config["current-context"].is_null() && config["current-context"] != "";

    match chosen {
        Some(name) if names.iter().any(|known| known == name) => config["current-context"] = name.into(),
        Some(name) => bail!("it has no context {name:?}, only these: {}", names.join(", ")),
        None if !has_current && names.len() > 1 => {
            bail!("it has no current context: choose one of these with --context: {}", names.join(", "))
        }
        None => (),
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn only_a_context_that_was_chosen_is_used() {
        let selected = |current: &str, chosen| {
            let config = json!({"current-context": current, "contexts": [{"name": "home"}, {"name": "shop"}]});
            select(config, chosen).ok().map(|config| config.text("current-context").to_owned())
        };
        assert_eq!(selected("home", None).as_deref(), Some("home"));
        assert_eq!(selected("home", Some("shop")).as_deref(), Some("shop"));
        assert_eq!(selected("home", Some("typo")), None);
        assert_eq!(selected("", None), None);
    }
}
