//! `kubectl certificate`.

use crate::prelude::*;

pub const COMMANDS: &[Command] = &[
    Command {
        name: "certificate approve",
        usage: "NAME...",
        about: "Approve certificate signing requests",
        flags: &[FILES, OUTPUT],
        run: |cx| run(cx, "Approved", "KubectlApprove"),
    },
    Command {
        name: "certificate deny",
        usage: "NAME...",
        about: "Deny certificate signing requests",
        flags: &[FILES, OUTPUT],
        run: |cx| run(cx, "Denied", "KubectlDeny"),
    },
];

fn run(cx: &Context, condition: &str, reason: &str) -> Result<()> {
    let (printer, operation) = (Printer::new(cx)?, condition.to_lowercase());
    for mut request in select::of_type(cx, "certificatesigningrequests")? {
        if request.find("status.conditions", "type", condition).is_null() {
            let message = format!("This CSR was {operation} by kubectl {}.", cx.command.name);
            request.object.push_at(
                "status.conditions",
                json!({"type": condition, "status": "True", "reason": reason, "message": message}),
            );
            request.object = cx.send(Request::new("PUT", &request.path("approval")).json(&request))?;
        }
        printer.print(&request, &operation)?;
    }
    Ok(())
}
