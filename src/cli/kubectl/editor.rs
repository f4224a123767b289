//! Lets the user edit objects. After an invalid change the editor opens again; if that fails too, the file is kept.

use std::io::IsTerminal;

use super::prelude::*;
use super::print::pretty_json;
use super::scratch::ScratchDir;
use super::{error, manifests};
use skiff_object::codec::yaml::to_yaml;

pub const LINE_ENDINGS: &str = "--windows-line-endings  Edit a file with CRLF";
const HEADER: &str = "# Save to apply the changes. An empty or unchanged file cancels the edit.\n";

/// Calls `save` with each object of the changed file.
pub fn edit(cx: &Context, objects: &[Tree], save: &dyn Fn(Tree) -> Result<()>) -> Result<()> {
    let shown = match objects {
        [] => bail!("edit cancelled, no objects found"),
        [object] => object.clone(),
        _ => json!({"apiVersion": "v1", "kind": "List", "items": objects}),
    };
    let (format, header, mut text) = if cx.text("output") == "json" {
        ("json", "", pretty_json(&shown, None))
    } else {
        ("yaml", HEADER, to_yaml(&shown))
    };
    let dir = ScratchDir::new("kubectl-edit")?;
    let file = format!("{}/objects.{format}", dir.0.display());
    let (mut failure, mut saved) = (None, Vec::new());
    let error = loop {
        let reason: String = failure
            .as_ref()
            .map(error::message)
            .unwrap_or_default()
            .lines()
            .map(|line| format!("# {line}\n"))
            .collect();
        let edited = match run_editor(cx, &file, &format!("{header}{reason}{text}")) {
            Ok(edited) if edited != text && !edited.trim().is_empty() => edited,
            Err(error) if failure.is_none() => return Err(error),
            Err(error) => break error,
            Ok(_) => {
                if let Some(error) = failure {
                    break error;
                }
                eprintln!("Edit cancelled, no changes made.");
                return Ok(());
            }
        };
        text = edited;
        let result = manifests::objects(&text, &file).and_then(|objects| {
            for object in objects {
                if !saved.contains(&object) {
                    save(object.clone())?;
                    saved.push(object);
                }
            }
            Ok(())
        });
        match result {
            Ok(()) => return Ok(()),
            // A script as the editor could repeat its mistake forever.
            Err(error) if matches!(status_code(&error), 0 | 400 | 422) && std::io::stdin().is_terminal() => {
                failure = Some(error)
            }
            Err(error) => break error,
        }
    };
    cx.fail(&error);
    eprintln!("A copy of your changes has been stored to {file:?}");
    dir.keep();
    Ok(())
}

/// Returns the edited text without its leading comments.
fn run_editor(cx: &Context, file: &str, text: &str) -> Result<String> {
    std::fs::write(file, text.replace('\n', if cx.on("windows-line-endings") { "\r\n" } else { "\n" }))?;
    let editor = ["KUBE_EDITOR", "EDITOR"]
        .iter()
        .flat_map(std::env::var)
        .find(|editor| !editor.is_empty())
        .unwrap_or("vi".into());
    let status = std::process::Command::new("sh").args(["-c", &format!("{editor} \"$1\""), "sh", file]).status()?;
    ensure!(status.success(), "there was a problem with the editor {editor:?}");
    Ok(manifests::read_text(file)?
        .lines()
        .skip_while(|line| line.starts_with('#'))
        .flat_map(|line| [line, "\n"])
        .collect())
}
