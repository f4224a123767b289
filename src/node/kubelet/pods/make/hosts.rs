//! Builds `/etc/hosts`.

use std::io;
use std::path::Path;

use skiff_pod::spec::HostAlias;

const MANAGED: &str = "# Kubernetes-managed hosts file.\n\
127.0.0.1\tlocalhost\n\
::1\tlocalhost ip6-localhost ip6-loopback\n\
fe00::0\tip6-localnet\n\
fe00::0\tip6-mcastprefix\n\
fe00::1\tip6-allnodes\n\
fe00::2\tip6-allrouters\n";

/// The file of a pod with its own network.
pub fn of_pod(ips: &[String], hostname: &str, domain: &str, aliases: &[HostAlias]) -> String {
    let mut text = MANAGED.to_owned();
    for ip in ips {
        match domain {
            "" => text.push_str(&format!("{ip}\t{hostname}\n")),
            _ => text.push_str(&format!("{ip}\t{hostname}.{domain}\t{hostname}\n")),
        }
    }
    text + &alias_lines(aliases)
}

/// The file of a `hostNetwork` pod: the host's file and `hostAliases`.
pub fn of_host(host_file: &str, aliases: &[HostAlias]) -> String {
    format!("# Kubernetes-managed hosts file (host network).\n{host_file}{}", alias_lines(aliases))
}

/// Reads the host's `hosts` or `resolv.conf`, whose comments may have any encoding. A machine need not have them.
pub fn read_host_file(path: &Path) -> io::Result<String> {
    match std::fs::read(path) {
        Ok(content) => Ok(String::from_utf8_lossy(&content).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(io::Error::new(error.kind(), format!("cannot read {}: {error}", path.display()))),
    }
}

fn alias_lines(aliases: &[HostAlias]) -> String {
    if aliases.is_empty() {
        return String::new();
    }
    let lines: String = aliases.iter().map(|alias| format!("{}\t{}\n", alias.ip, alias.hostnames.join("\t"))).collect();
    format!("\n# Entries added by HostAliases.\n{lines}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_finds_itself_and_its_aliases() {
        let alias = HostAlias { ip: "1.2.3.4".into(), hostnames: vec!["a".into(), "b".into()] };
        let text = of_pod(&["10.42.0.5".into()], "web", "sub.ns.svc.cluster.local", &[alias]);
        assert!(text.contains("\n10.42.0.5\tweb.sub.ns.svc.cluster.local\tweb\n"));
        assert!(text.ends_with("\n# Entries added by HostAliases.\n1.2.3.4\ta\tb\n"));
    }

    #[test]
    fn a_file_of_the_host_is_empty_only_if_it_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hosts");
        assert_eq!(read_host_file(&path).unwrap(), "");

        std::fs::write(&path, b"# B\xfcro\n192.0.2.1 printer\n").unwrap();
        assert!(read_host_file(&path).unwrap().ends_with("192.0.2.1 printer\n"));
        assert!(read_host_file(dir.path()).is_err());
    }
}
