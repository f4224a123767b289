//! The file of `--scheduler-config`.

use std::path::Path;

use anyhow::{Context, Result};

use super::file;
use super::flags::ComponentFlags;
use skiff_scheduler::Config;

pub fn read(flags: &ComponentFlags, warnings: &mut Vec<String>) -> Result<Config> {
    let Some(path) = &flags.scheduler_config else { return Ok(Config::default()) };
    let flag = format!("--scheduler-config {}", path.display());
    let text = file::read_limited(path).with_context(|| format!("cannot read {flag}"))?;
    let (config, problems) = Config::parse(&text, path.parent().unwrap_or(Path::new("."))).context(flag.clone())?;

    warnings.extend(problems.iter().map(|problem| format!("{flag}: {problem}")));
    if flags.disable_scheduler {
        warnings.push(format!("{flag} has no effect with --disable-scheduler"));
    }
    Ok(config)
}
