//! Installs the CNI configuration and the plugin. Add-ons write into both directories, and what they add stays.
//!
//! The plugin is a file of one line, `#!` and the binary, so the kernel starts that directly. A symbolic link would lead
//! nowhere in a pod that looks for the plugin, and a file copied over a link of either kind would overwrite the binary.
//! A copy would cost its size in disk and cache.

use std::fs;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;

use nix::sys::statvfs::{FsFlags, statvfs};
use serde_json::Value;

use super::config::{self, Network};
use super::{LOOPBACK, PLUGIN};
use skiff_base::fs::write_atomic;

const CONFLIST: &str = "10-skiff.conflist";
/// In the directory of plugins. It has the link that gives the binary the plugin's name.
const LINK_DIR: &str = ".skiff";
/// Kernels before 5.1 cut a longer `#!` line.
const LAUNCHER_BYTES_MAX: usize = 127;
const ELF_MAGIC: [u8; 4] = *b"\x7fELF";

/// The MTU in the network list, which may be from before a reboot.
pub fn installed_mtu(conf_dir: &Path) -> Option<u32> {
    installed(conf_dir)?["plugins"][0]["mtu"].as_u64()?.try_into().ok()
}

/// Makes `binary` available in `bin_dir` under the plugins' names and writes the network list into `conf_dir`.
///
/// Idempotent. Unchanged files are not rewritten, because containerd reloads on every change in the directory.
pub fn install(binary: &Path, bin_dir: &Path, conf_dir: &Path, network: &Network) -> io::Result<()> {
    install_programs(binary, bin_dir)?;

    fs::create_dir_all(conf_dir)?;
    let present = installed(conf_dir);
    let wanted = with_chained(config::conflist(network), present.as_ref());
    if present.as_ref() != Some(&wanted) {
        write(&conf_dir.join(CONFLIST), wanted.to_string().as_bytes(), 0o644)?;
    }
    Ok(())
}

fn installed(conf_dir: &Path) -> Option<Value> {
    serde_json::from_slice(&fs::read(conf_dir.join(CONFLIST)).ok()?).ok()
}

/// Appends the plugins that others, such as Istio, have added to the present list.
fn with_chained(mut list: Value, present: Option<&Value>) -> Value {
    let all = present.and_then(|present| present["plugins"].as_array());
    if let (Some(plugins), Some(all)) = (list["plugins"].as_array_mut(), all) {
        plugins.extend(all.iter().filter(|plugin| plugin["type"].as_str().is_some_and(|it| it != PLUGIN)).cloned());
    }
    list
}

fn install_programs(binary: &Path, bin_dir: &Path) -> io::Result<()> {
    let link_dir = std::path::absolute(bin_dir.join(LINK_DIR))?;
    fs::create_dir_all(&link_dir)?;
    let named = link_dir.join(PLUGIN);
    link(binary, &named)?;

    let is_noexec = statvfs(bin_dir)?.flags().contains(FsFlags::ST_NOEXEC);
    let Some(launcher) = launcher(&named).filter(|_| !is_noexec) else {
        return [PLUGIN, LOOPBACK].iter().try_for_each(|name| link(binary, &bin_dir.join(name)));
    };

    for name in [PLUGIN, LOOPBACK] {
        let path = bin_dir.join(name);
        // Whatever else has the name is replaced, but the standard `loopback` does the same as skiff's.
        let is_usable = |head: Vec<u8>| head == launcher || (name == LOOPBACK && head.starts_with(&ELF_MAGIC));
        if !head(&path).is_some_and(is_usable) {
            write(&path, &launcher, 0o755)?;
        }
    }
    Ok(())
}

/// The file that starts `program`. `None` if a `#!` line cannot name it: there is no quoting.
fn launcher(program: &Path) -> Option<Vec<u8>> {
    let path = program.as_os_str().as_bytes();
    let line = [b"#!".as_slice(), path, b"\n".as_slice()].concat();
    (line.len() <= LAUNCHER_BYTES_MAX && !path.iter().any(u8::is_ascii_whitespace)).then_some(line)
}

/// The first bytes of an executable file, more than a launcher has. `None` for a link.
fn head(path: &Path) -> Option<Vec<u8>> {
    path.symlink_metadata().ok().filter(|meta| meta.is_file() && meta.mode() & 0o100 != 0)?;
    let mut head = Vec::new();
    fs::File::open(path).ok()?.take(LAUNCHER_BYTES_MAX as u64 + 1).read_to_end(&mut head).ok()?;
    Some(head)
}

/// Replaces what is at `path`, and never writes through a link.
fn write(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    write_atomic(path, content, mode).map_err(|error| error.into_parts().2)
}

fn link(target: &Path, path: &Path) -> io::Result<()> {
    if fs::read_link(path).ok().as_deref() == Some(target) {
        return Ok(());
    }
    let fresh = path.with_extension("new");
    let _ = fs::remove_file(&fresh);
    symlink(target, &fresh)?;
    fs::rename(&fresh, path)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const STANDARD: &str = "\x7fELF, a program of the standard plugins";

    fn network(mtu: u32) -> Network {
        let subnets = vec!["10.42.3.0/24".parse().unwrap()];
        Network { bridge: "skiff0".into(), subnets, state_dir: "/s".into(), mtu, policy_socket: None }
    }

    #[test]
    fn copied_plugins_leave_the_binary_alone_and_stay() {
        let dir = tempfile::tempdir().unwrap();
        let binary = dir.path().join("skiff");
        let bin = dir.path().join("bin");
        fs::write(&binary, "skiff").unwrap();
        fs::create_dir(&bin).unwrap();
        // As older versions have installed them.
        for name in [PLUGIN, LOOPBACK] {
            symlink(&binary, bin.join(name)).unwrap();
        }

        install_programs(&binary, &bin).unwrap();
        for name in [PLUGIN, LOOPBACK] {
            fs::write(bin.join(name), STANDARD).unwrap();
        }
        install_programs(&binary, &bin).unwrap();

        assert_eq!(fs::read_to_string(&binary).unwrap(), "skiff");
        assert_eq!(fs::read_to_string(bin.join(LOOPBACK)).unwrap(), STANDARD);
        assert_eq!(fs::read_to_string(bin.join(PLUGIN)).unwrap(), format!("#!{}/.skiff/skiff-cni\n", bin.display()));
        assert_eq!(fs::read_link(bin.join(".skiff/skiff-cni")).unwrap(), binary);
    }

    #[test]
    fn a_directory_that_no_launcher_can_name_gets_links() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["a b".to_owned(), "a".repeat(LAUNCHER_BYTES_MAX)] {
            let bin = dir.path().join(name);
            install_programs(Path::new("/skiff"), &bin).unwrap();
            assert_eq!(fs::read_link(bin.join(PLUGIN)).unwrap(), Path::new("/skiff"));
        }
    }

    #[test]
    fn chained_plugins_outlast_a_change_of_the_network() {
        let dir = tempfile::tempdir().unwrap();
        let conf = dir.path().join("net.d");
        let install_with = |mtu: u32| install(Path::new("/skiff"), &dir.path().join("bin"), &conf, &network(mtu));
        install_with(1500).unwrap();

        let mut list = installed(&conf).unwrap();
        list["plugins"].as_array_mut().unwrap().push(json!({"type": "istio-cni"}));
        let edited = format!("{list:#}");
        fs::write(conf.join(CONFLIST), &edited).unwrap();
        install_with(1500).unwrap();
        assert_eq!(fs::read_to_string(conf.join(CONFLIST)).unwrap(), edited);

        install_with(1400).unwrap();
        assert_eq!(installed_mtu(&conf), Some(1400));
        assert_eq!(installed(&conf).unwrap()["plugins"][1], json!({"type": "istio-cni"}));
    }
}
