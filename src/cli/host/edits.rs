//! The text of an installed unit or script after an installation. Administrators edit these files, so only the command
//! is replaced, and only what a release has added since is added.

use std::ops::Range;

use super::quoting::{quote, quote_for_unit, split_words};
use super::service::{COMMAND_PREFIXES, Service, exec_start, runner_command};
use super::templates;

/// What the OpenRC scripts of earlier releases had in place of today's `depend`.
const FORMER_DEPENDS: [&str; 2] =
    ["depend() { need net; use dns; after firewall; }", "depend() { want net; use dns; after firewall networking; }"];

pub fn unit(installed: &str, service: &Service) -> String {
    let mut lines: Vec<String> = installed.split_inclusive('\n').map(str::to_owned).collect();
    let after_header = lines.iter().position(|line| line.trim() == "[Service]").map(|at| at + 1..at + 1);
    let Some(range) = last_command(&lines, |line| key_of(line) == "ExecStart").or(after_header) else {
        return templates::unit(service);
    };

    let command = exec_start(installed);
    let prefix = &command[..command.len() - command.trim_start_matches(COMMAND_PREFIXES).len()];
    let program = quote_for_unit(&service.layout.binary().to_string_lossy());
    let mut new: Vec<String> = lines[range.clone()].iter().filter(|line| is_comment(line)).cloned().collect();
    new.push(format!("ExecStart={prefix}{program} {}\n", service.unit_arguments()));

    // The file names the ready file, by which an installation knows that the service works.
    let environment = service.files().environment.display().to_string();
    if !lines.iter().any(|line| key_of(line) == "EnvironmentFile" && line.trim_end().ends_with(&environment)) {
        new.push(format!("EnvironmentFile=-{environment}\n"));
    }
    lines.splice(range, new);

    // Whoever does not want it leaves it as a comment.
    let text = lines.concat();
    if text.contains("DelegateSubgroup") {
        return text;
    }
    text.replacen("\nDelegate=yes\n", "\nDelegate=yes\nDelegateSubgroup=skiff\n", 1)
}

pub fn runner(installed: &str, service: &Service) -> String {
    let mut lines: Vec<String> = installed.split_inclusive('\n').map(str::to_owned).collect();
    // That of the first release is a loop.
    let Some(range) = last_command(&lines, |line| line.starts_with("exec ")) else {
        return templates::runner(service);
    };

    // An edited command may use the variables of the shell, which quoting would disable.
    let command = format!("{} {}", quote(service.layout.binary()), service.shell_arguments());
    if split_words(&runner_command(installed)).ok() != split_words(&command).ok() {
        lines.splice(range, [format!("exec {command}\n")]);
    }
    lines.concat()
}

pub fn openrc_script(installed: &str, service: &Service) -> String {
    let template = templates::openrc_script(service);
    let of_template = |start: &str| template.lines().find(|line| line.starts_with(start)).unwrap_or_default();
    // The first release had the command here, and no runner.
    let starts_skiff = installed.lines().any(|line| key_of(line) == "command" && line.ends_with("/skiff\""));

    let mut lines: Vec<&str> = Vec::new();
    for line in installed.lines() {
        match key_of(line) {
            "command" if starts_skiff => lines.push(of_template("command=")),
            "command_args" if starts_skiff => (),
            _ if FORMER_DEPENDS.contains(&line) => lines.push(of_template("depend()")),
            _ => lines.push(line),
        }
    }
    lines.extend(["rc_ulimit=", "retry="].into_iter().filter(|key| !installed.contains(key)).map(of_template));
    lines.join("\n") + "\n"
}

/// The last line for which `is_start` holds, and the lines that continue it.
fn last_command(lines: &[String], is_start: impl Fn(&str) -> bool) -> Option<Range<usize>> {
    let start = lines.iter().rposition(|line| is_start(line))?;
    let is_last = |line: &String| !is_comment(line) && !line.trim_end_matches(['\r', '\n']).ends_with('\\');
    let end = lines[start..].iter().position(is_last).map_or(lines.len(), |at| start + at + 1);
    Some(start..end)
}

fn key_of(line: &str) -> &str {
    line.split_once('=').map_or("", |(key, _)| key.trim())
}

fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with(['#', ';'])
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::layout::Layout;
    use crate::service::Role;

    fn service(flags: &str) -> Service {
        Service {
            name: "skiff".into(),
            role: Role::Server,
            program: None,
            flags: flags.split_whitespace().map(str::to_owned).collect(),
            unit_arguments: None,
            variables: Default::default(),
            layout: Layout::default(),
        }
    }

    #[test]
    fn files_that_nobody_has_edited_become_those_of_a_new_installation() {
        let (old, new) = (service("--debug"), service("--tls-san x"));
        assert_eq!(unit(&templates::unit(&old).replace("DelegateSubgroup=skiff\n", ""), &new), templates::unit(&new));
        assert_eq!(runner(&templates::runner(&old), &new), templates::runner(&new));
        assert_eq!(openrc_script(&templates::openrc_script(&old), &new), templates::openrc_script(&new));
    }

    #[test]
    fn a_unit_keeps_all_but_its_command() {
        let installed = "[Unit]\nRequiresMountsFor=/mnt\n[Service]\nExecStartPre=/bin/true\nExecStart=-/opt/skiff server \\\n\
                         # why\n  --debug\nEnvironment=A=b\n#ExecStart=/old\n";
        expect![[r#"
            [Unit]
            RequiresMountsFor=/mnt
            [Service]
            ExecStartPre=/bin/true
            # why
            ExecStart=-/usr/local/bin/skiff server --witness
            EnvironmentFile=-/etc/skiff/skiff.env
            Environment=A=b
            #ExecStart=/old
        "#]]
        .assert_eq(&unit(installed, &service("--witness")));
    }

    #[test]
    fn a_runner_keeps_its_lines_and_an_unchanged_command() {
        let installed = "ulimit -n 9\nexec /usr/local/bin/skiff server \\\n  -d \"$DISK\"\n";
        assert_eq!(runner(installed, &service("-d $DISK")), installed);
        assert_eq!(runner(installed, &service("")), "ulimit -n 9\nexec '/usr/local/bin/skiff' server\n");
    }

    #[test]
    fn the_openrc_script_of_the_first_release_starts_the_runner_and_keeps_its_edits() {
        let installed = format!("command=\"/b/skiff\"\ncommand_args=\"server\"\nexport A=b\n{}\n", FORMER_DEPENDS[0]);
        expect![[r#"
            command="/etc/skiff/skiff.run"
            export A=b
            depend() { want net cgroups; use dns; after firewall networking cgroups; }
            rc_ulimit="${rc_ulimit:--n 1048576}"
            retry="TERM/600/KILL/5"
        "#]]
        .assert_eq(&openrc_script(&installed, &service("")));
    }
}
