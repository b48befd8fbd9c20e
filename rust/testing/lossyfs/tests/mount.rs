//! Tests the mounted file system through the kernel, the way a database uses it.
//!
//! The tests are ignored by default. `make test-rust` runs them if this user can mount a FUSE file system.

#![allow(clippy::unwrap_used)]

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use wait_timeout::ChildExt;

/// Maximum time to wait for a process or for a response.
const PATIENCE: Duration = Duration::from_secs(90);

struct Mount {
    _directory: tempfile::TempDir,
    process: Child,
    root: PathBuf,
    socket: PathBuf,
    backing: PathBuf,
}

impl Mount {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let [root, socket, backing] = ["mount", "control", "backing"].map(|name| directory.path().join(name));
        fs::create_dir(&root).unwrap();
        fs::create_dir(&backing).unwrap();
        fs::write(backing.join("before"), b"from the backing directory").unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_lossyfs"));
        command.arg(&root).arg("--control").arg(&socket).arg("--backing").arg(&backing);
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let mount = Self { _directory: directory, process, root, socket, backing };
        let (sender, first_line) = mpsc::channel();
        std::thread::spawn(move || sender.send(output.lines().next().map(Result::unwrap)));
        assert_eq!(first_line.recv_timeout(PATIENCE).unwrap().as_deref(), Some("ready"));
        mount
    }

    fn obey(&self, command: &str) -> String {
        let mut stream = UnixStream::connect(&self.socket).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        writeln!(stream, "{command}").unwrap();
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line).unwrap();
        assert!(line.starts_with("ok"), "{command}: {line}");
        line
    }

    /// Shuts the file system down cleanly. The backing directory exists until the `Mount` is dropped.
    fn end(&mut self) {
        assert!(succeeds(Command::new("kill").arg(self.process.id().to_string())));
        assert!(self.process.wait_timeout(PATIENCE).unwrap().expect("lossyfs exits after SIGTERM").success());
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait_timeout(PATIENCE);
        // Only root can use `umount`.
        let _ = succeeds(Command::new("umount").arg("-l").arg(&self.root))
            || succeeds(Command::new("fusermount3").args(["-u", "-z"]).arg(&self.root))
            || succeeds(Command::new("fusermount").args(["-u", "-z"]).arg(&self.root));
    }
}

fn succeeds(command: &mut Command) -> bool {
    let Ok(mut process) = command.stderr(Stdio::null()).spawn() else { return false };
    let status = process.wait_timeout(PATIENCE).unwrap();
    let _ = process.kill();
    status.is_some_and(|status| status.success())
}

fn sync_directory(path: &Path) {
    File::open(path).unwrap().sync_all().unwrap();
}

fn read(path: &Path) -> String {
    let mut text = String::new();
    File::open(path).unwrap().read_to_string(&mut text).unwrap();
    text
}

#[test]
#[ignore = "needs FUSE"]
fn an_unsynced_write_is_dropped_and_a_synced_one_kept() {
    let mount = Mount::new();
    assert_eq!(read(&mount.root.join("before")), "from the backing directory");
    let path = mount.root.join("file");
    let mut file = File::create(&path).unwrap();
    file.write_all(b"kept ").unwrap();
    file.sync_data().unwrap();
    sync_directory(&mount.root);
    file.write_all(b"lost").unwrap();
    assert_eq!(read(&path), "kept lost");
    let lost = mount.obey("lose clear 1");
    assert!(lost.contains("lost=1") && lost.contains("bytes_lost=4"), "{lost}");
    assert_eq!(read(&path), "kept ", "the unsynced data must be gone from the file system and from the page cache");
}

#[test]
#[ignore = "needs FUSE"]
fn a_rename_without_a_directory_sync_is_dropped() {
    let mount = Mount::new();
    let (old, new) = (mount.root.join("draft"), mount.root.join("final"));
    for synced in [false, true] {
        File::create(&old).unwrap().sync_all().unwrap();
        sync_directory(&mount.root);
        fs::rename(&old, &new).unwrap();
        if synced {
            sync_directory(&mount.root);
        }
        mount.obey("lose clear 1");
        assert_eq!((old.exists(), new.exists()), (!synced, synced));
    }
}

/// One sync fails with EIO and the next one succeeds. The data is still missing after a power loss.
#[test]
#[ignore = "needs FUSE"]
fn a_sync_fails_once_and_its_data_is_gone() {
    let mount = Mount::new();
    let file = File::create(mount.root.join("wal")).unwrap();
    sync_directory(&mount.root);
    mount.obey("rule sync error=EIO path=wal count=1");
    file.write_all_at(b"gone", 0).unwrap();
    assert_eq!(file.sync_data().unwrap_err().raw_os_error(), Some(libc::EIO));
    file.sync_data().unwrap();
    mount.obey("lose clear 1");
    assert_eq!(read(&mount.root.join("wal")), "");
}

#[test]
#[ignore = "needs FUSE"]
fn rules_inject_short_writes_enospc_and_delays() {
    let mount = Mount::new();
    let file = File::create(mount.root.join("wal")).unwrap();
    mount.obey("rule write short path=wal count=1");
    assert_eq!(file.write_at(b"12345678", 0).unwrap(), 4);
    mount.obey("rule write error=ENOSPC path=wal count=1");
    assert_eq!(file.write_at(b"5678", 4).unwrap_err().raw_os_error(), Some(libc::ENOSPC));
    mount.obey("rule sync delay=300 path=wal count=1");
    let began = Instant::now();
    file.sync_data().unwrap();
    assert!(began.elapsed() >= Duration::from_millis(300));
    assert!(mount.obey("stats").contains("hits=3"));
}

/// When one FUSE request fails, the writing process gets the error, even if its write crosses pages or is split into several
/// requests.
#[test]
#[ignore = "needs FUSE"]
fn a_single_write_error_reaches_the_process() {
    let mount = Mount::new();
    for bytes in [1_000, 3_000, 2 << 20] {
        for skip in 0..6 {
            let mut file = File::create(mount.root.join("wal")).unwrap();
            mount.obey(&format!("rule write error=EIO path=wal skip={skip} count=1"));
            let failure = (0..=skip).find_map(|_| file.write_all(&vec![1; bytes]).err());
            assert_eq!(failure.and_then(|error| error.raw_os_error()), Some(libc::EIO), "{bytes} bytes, skip={skip}");
        }
    }
}

/// Resizing a file does not trigger a rule for writes. `wait-hits` times out before the first write, and reports the hit after
/// it.
#[test]
#[ignore = "needs FUSE"]
fn a_resize_does_not_trigger_a_rule_for_writes() {
    let mount = Mount::new();
    let file = File::create(mount.root.join("wal")).unwrap();
    mount.obey("rule write error=EIO path=wal count=1");
    file.set_len(10).unwrap();
    assert_eq!(mount.obey("wait-hits 1 1"), "ok hits=0\n");
    let writing = std::thread::spawn(move || file.write_all_at(b"refused", 0));
    assert_eq!(mount.obey("wait-hits 1 60000"), "ok hits=1\n");
    assert!(writing.join().unwrap().is_err());
}

/// A `freeze` rule blocks the next sync until the power loss. The write before that sync is lost.
#[test]
#[ignore = "needs FUSE"]
fn a_frozen_disk_loses_what_was_not_synced() {
    let mount = Mount::new();
    let path = mount.root.join("wal");
    let file = File::create(&path).unwrap();
    sync_directory(&mount.root);
    mount.obey("rule sync freeze path=wal");
    file.write_all_at(b"lost", 0).unwrap();
    let syncing = std::thread::spawn(move || file.sync_data());
    assert!(mount.obey("wait-frozen 10000").contains("frozen=1"));
    mount.obey("kill");
    assert!(syncing.join().unwrap().is_err(), "a sync in progress must fail at the power loss");
    mount.obey("lose clear 1");
    assert_eq!(read(&path), "");
}

#[test]
#[ignore = "needs FUSE"]
fn a_clean_shutdown_writes_everything_to_the_backing_directory() {
    let mut mount = Mount::new();
    fs::create_dir(mount.root.join("d")).unwrap();
    fs::write(mount.root.join("d/f"), b"unsynced").unwrap();
    mount.end();
    assert_eq!(fs::read(mount.backing.join("d/f")).unwrap(), b"unsynced");
    assert!(mount.backing.join("before").exists());
}

/// The directory has more entries than fit in one `readdir` response. Removing entries while reading it must not skip any.
#[test]
#[ignore = "needs FUSE"]
fn a_directory_can_be_emptied_while_it_is_read() {
    let mount = Mount::new();
    let directory = mount.root.join("d");
    fs::create_dir(&directory).unwrap();
    for number in 0..2000 {
        File::create(directory.join(format!("a-name-of-some-length-{number}"))).unwrap();
    }
    fs::remove_dir_all(&directory).unwrap();
    assert!(!directory.exists());
}

/// The process exits and unmounts the file system even though a file is open.
#[test]
#[ignore = "needs FUSE"]
fn shutdown_unmounts_despite_open_files() {
    let mut mount = Mount::new();
    let file = File::create(mount.root.join("open")).unwrap();
    mount.end();
    assert!(file.sync_data().is_err(), "files that were open must return errors");
    assert!(!fs::read_to_string("/proc/mounts").unwrap().contains(mount.root.to_str().unwrap()));
}
