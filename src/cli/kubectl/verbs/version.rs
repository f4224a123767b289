//! `kubectl version`.

use crate::output;
use crate::prelude::*;
use skiff_object::codec::yaml::to_yaml;

pub const COMMANDS: &[Command] = &[Command {
    name: "version",
    usage: "",
    about: "Show the versions of client and server",
    flags: &["--client  Do not contact the server", "-o, --output=yaml|json  Output format"],
    run,
}];

fn run(cx: &Context) -> Result<()> {
    let mut numbers = skiff_base::version::VERSION[1..].split('.');
    let mut versions = json!({"clientVersion": {"major": numbers.next(), "minor": numbers.next(), "gitVersion": skiff_base::version::VERSION}});
    let server = (!cx.on("client")).then(|| cx.send(Request::get("/version"))).transpose();
    let mut text = format!("Client Version: {}\n", skiff_base::version::VERSION);
    if let Ok(Some(server)) = &server {
        text += &format!("Server Version: {}\n", server.text("gitVersion"));
        versions["serverVersion"] = server.clone();
    }
    output::write(match cx.text("output") {
        "json" => format!("{versions:#}\n"),
        "yaml" => to_yaml(&versions),
        _ => text,
    });
    server.map(drop)
}
