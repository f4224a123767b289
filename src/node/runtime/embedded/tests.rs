//! Executables with a small runtime, and the starts of a node with them.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};

use ruzstd::encoding::{CompressionLevel, compress_to_vec};
use sha2::{Digest, Sha256};

use super::unpack::DIR_LEN_MAX;
use super::*;

const ELF_LEN: usize = 200;

pub(super) fn elf() -> Vec<u8> {
    let mut elf = vec![0; ELF_LEN];
    elf[..6].copy_from_slice(b"\x7fELF\x02\x01");
    // Two section headers of 64 bytes, at offset 72.
    (elf[0x28], elf[0x3a], elf[0x3c]) = (72, 64, 2);
    elf
}

/// An executable whose only program is `<`, room for a path, and `>VERSION`.
fn executable(version: &str) -> Vec<u8> {
    let program = format!("<{}/lib>{version}", "_".repeat(DIR_LEN_MAX));
    let mut archive = tar::Builder::new(Vec::new());
    for (name, content) in
        [("bin", None), ("bin/runc", Some(program.as_str())), ("relocations", Some("bin/runc 1 lib\n"))]
    {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(if content.is_some() { tar::EntryType::Regular } else { tar::EntryType::Directory });
        header.set_mode(0o755);
        header.set_size(content.unwrap_or_default().len() as u64);
        archive.append_data(&mut header, name, content.unwrap_or_default().as_bytes()).unwrap();
    }

    let packed = compress_to_vec(archive.into_inner().unwrap().as_slice(), CompressionLevel::Uncompressed);
    appended("skiff-runtime-1", &packed)
}

pub(super) fn appended(kind: &str, content: &[u8]) -> Vec<u8> {
    let header = format!("\n{kind} {} {:020}\n", skiff_base::hex::hex(&Sha256::digest(content)), content.len());
    [&elf(), header.as_bytes(), content].concat()
}

fn find(executable: &[u8]) -> Result<Option<Payload>, PayloadError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, executable).unwrap();
    Payload::find(file.path())
}

fn request(data_dir: &Path) -> Request {
    Request { data_dir: data_dir.to_owned(), source: None, runs_containerd: true }
}

/// Returns the directory of the programs.
fn start(data_dir: &Path, executable: &[u8]) -> Result<PathBuf, String> {
    let programs = request(data_dir).prepare_with(find(executable), Usage::All).map_err(|error| error.to_string())?;
    Ok(programs.unwrap().dir)
}

fn program_in(dir: &Path) -> String {
    fs::read_to_string(dir.join("runc")).unwrap().replace('\0', "")
}

#[test]
fn an_installation_keeps_its_runtime_until_a_setting_says_otherwise() {
    let release = Situation { has_payload: true, host_has_nft: true, ..Situation::default() };
    let upgraded = Situation { has_used_host: true, ..release };
    let own_build = Situation { has_payload: false, ..release };

    for (source, situation, expected) in [
        (None, release, Usage::All),
        (None, upgraded, Usage::Nothing),
        (None, Situation { host_has_nft: false, ..upgraded }, Usage::OnlyNft),
        (None, Situation { has_used_embedded: true, ..upgraded }, Usage::All),
        (None, own_build, Usage::Nothing),
        (None, Situation { has_used_embedded: true, ..own_build }, Usage::All),
        (Some(Source::Embedded), upgraded, Usage::All),
        (Some(Source::Host), Situation { has_used_embedded: true, ..release }, Usage::Nothing),
    ] {
        assert_eq!(Request { source, ..request(Path::new("/d")) }.usage_in(situation), expected, "{situation:?}");
    }

    let external = Request { runs_containerd: false, ..request(Path::new("/d")) };
    assert_eq!(external.usage_in(release), Usage::Nothing);
    assert_eq!(external.usage_in(Situation { host_has_nft: false, ..release }), Usage::OnlyNft);
}

#[test]
fn a_file_that_is_cut_anywhere_but_at_the_end_of_the_program_is_reported() {
    let whole = executable("1");
    assert!(find(&whole[..ELF_LEN]).unwrap().is_none());
    assert!(find(&[elf(), b"~signature~".to_vec()].concat()).unwrap().is_none());
    for len in [ELF_LEN - 1, ELF_LEN + 1, ELF_LEN + 50, whole.len() - 1] {
        assert!(matches!(find(&whole[..len]), Err(PayloadError::Truncated)), "{len}");
    }
}

#[test]
fn the_runtime_is_unpacked_once_with_the_path_of_its_libraries() {
    let data = tempfile::tempdir().unwrap();
    let dir = start(data.path(), &executable("1")).unwrap();
    assert_eq!(program_in(&dir), format!("<{}>1", dir.with_file_name("lib").display()));

    let inode = || dir.join("runc").metadata().unwrap().ino();
    let first = inode();
    assert_eq!(start(data.path(), &executable("1")).unwrap(), dir);
    assert_eq!(inode(), first);
}

#[test]
fn starts_at_once_share_one_version() {
    let data = tempfile::tempdir().unwrap();
    let dirs = std::thread::scope(|scope| {
        let starts = [(); 4].map(|()| scope.spawn(|| start(data.path(), &executable("1")).unwrap()));
        starts.map(|start| start.join().unwrap())
    });
    assert!(dirs.iter().all(|dir| *dir == dirs[0] && program_in(dir).ends_with(">1")));
}

#[test]
fn what_a_power_cut_or_a_move_has_left_is_unpacked_again() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    fs::create_dir_all(data.join("agent/runtime/unpacking/bin")).unwrap();
    let dir = start(&data, &executable("1")).unwrap();

    fs::write(dir.join("runc"), "").unwrap();
    assert!(program_in(&start(&data, &executable("1")).unwrap()).ends_with(">1"));

    let moved = root.path().join("moved");
    fs::rename(&data, &moved).unwrap();
    assert!(program_in(&start(&moved, &executable("1")).unwrap()).contains("/moved/"));
}

#[test]
fn a_damaged_executable_stops_a_new_node_and_leaves_another_its_version() {
    let data = tempfile::tempdir().unwrap();
    let mut damaged = executable("2");
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    assert!(start(data.path(), &damaged).unwrap_err().contains("damaged: download or copy it again"));
    assert!(start(data.path(), &elf()).unwrap_err().contains("no embedded runtime"));

    let first = start(data.path(), &executable("1")).unwrap();
    assert_eq!(start(data.path(), &damaged).unwrap(), first);
    assert_eq!(start(data.path(), &elf()).unwrap(), first);
}

#[test]
fn a_version_stays_while_a_rollback_or_a_process_needs_it() {
    let data = tempfile::tempdir().unwrap();
    let first = start(data.path(), &executable("1")).unwrap();
    // Copied by another process: a file that a thread of this one has open for writing cannot be executed.
    assert!(std::process::Command::new("cp").arg("/bin/sleep").arg(&first).status().unwrap().success());
    let mut shim = std::process::Command::new(first.join("sleep")).arg("1000").spawn().unwrap();

    let [second, third, fourth] = ["2", "3", "4"].map(|version| start(data.path(), &executable(version)).unwrap());
    let while_running = [&first, &second, &third, &fourth].map(|dir| dir.exists());
    shim.kill().unwrap();
    shim.wait().unwrap();
    assert_eq!(while_running, [true, false, true, true]);

    start(data.path(), &executable("4")).unwrap();
    assert_eq!([&first, &third, &fourth].map(|dir| dir.exists()), [false, true, true]);
}

#[test]
fn going_back_to_the_runtime_of_the_host_is_remembered() {
    let data = tempfile::tempdir().unwrap();
    let dir = start(data.path(), &executable("1")).unwrap();
    let node = request(data.path());
    assert!(node.situation(&Ok(None)).has_used_embedded);

    assert_eq!(node.prepare_with(find(&executable("1")), Usage::Nothing).unwrap(), None);
    assert!(!node.situation(&Ok(None)).has_used_embedded && dir.exists());
}

#[test]
fn a_directory_that_the_loader_would_misread_is_refused() {
    let root = tempfile::tempdir().unwrap();
    symlink(".", root.path().join("a:b")).unwrap();
    assert!(start(&root.path().join("a:b"), &executable("1")).unwrap_err().contains("without ':' or '$'"));
}

#[test]
fn a_version_is_needed_while_a_bundle_names_its_shim() {
    let bundles = tempfile::tempdir().unwrap();
    let bundle = bundles.path().join("k8s.io/container");
    fs::create_dir_all(&bundle).unwrap();
    fs::write(bundle.join("shim-binary-path"), "/runtime/a/shim/containerd-shim-runc-v2").unwrap();

    assert!(super::versions::has_bundle_from(Path::new("/runtime/a"), bundles.path()));
    assert!(!super::versions::has_bundle_from(Path::new("/runtime/b"), bundles.path()));
}
