//! Restores a backup into an empty data directory, where it becomes the initial state (the seed) of a new cluster.
//!
//! The data directory may be a mount point, so the backup is extracted inside it, in the folder `restoring`. That folder is
//! removed last, after the rows have been checked against their hash. A node does not start while the folder exists.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::sync::Arc;

use codec::log::{Bootstrap, HardState, LogBase, Seed};
use codec::row::StateRead;
use machine::{Machine, SEED_INDEX, SEED_TERM};
use serde::{Deserialize, Serialize};
use store::rocks::{BLOBS_DIR, DataDirectory, RocksOptions, RocksState, SEED_DIR};
use store::{LogStore, StateStore, meta_of};

use super::format::{BackupError, Manifest, Reading, hex};

const SEED_FILE: &str = "SEED.json";
const DRAFT_DIR: &str = "restoring";
/// The folders that a restore creates. `DRAFT_DIR` comes last so that it is removed last, because its presence marks the other
/// two as incomplete.
const RESTORED: [&str; 3] = [SEED_DIR, BLOBS_DIR, DRAFT_DIR];
/// File systems put these entries into the root of an empty volume.
const OF_THE_VOLUME: [&str; 6] = ["lost+found", ".snapshot", ".zfs", ".fseventsd", ".Spotlight-V100", ".Trashes"];

/// Metadata that is stored next to the restored rows, in `SEED.json`.
#[derive(Debug, Serialize, Deserialize)]
struct SeedFile {
    digest: String,
    revision: u64,
    cluster_us: u64,
    state_hash: String,
    /// The id of the node that the backup was restored for. If it is empty, any node may use the directory.
    node_id: String,
    cluster: Vec<String>,
}

/// Restores `backup` into `data_dir`, the data directory of a node that has never run.
///
/// If `node_id` and `cluster` (a list of node names) are not empty, the node checks them against its settings at startup.
///
/// # Errors
/// Fails if the backup is invalid or the directory is unusable. A failed restore leaves nothing behind.
pub fn restore(backup: &Path, data_dir: &Path, node_id: &str, cluster: &[String]) -> Result<Manifest, BackupError> {
    if !cluster.is_empty() && !cluster.iter().any(|name| name == node_id) {
        return Err(BackupError::Refused(format!(
            "--cluster does not include the node {node_id:?}. List every node of the new cluster, including this one"
        )));
    }
    check_empty(data_dir)?;
    let named = |problem: BackupError| match problem {
        BackupError::Refused(text) => BackupError::Refused(text),
        problem => BackupError::Refused(format!("{}: {problem}. Nothing was restored", backup.display())),
    };
    // Verify the whole backup before writing anything.
    super::format::verify(backup).map_err(named)?;
    let existed = data_dir.exists();
    fs::create_dir_all(data_dir).map_err(BackupError::io(data_dir.display()))?;
    let _lock = lock(data_dir)?;
    // A node or another restore may have taken the directory while the backup was read.
    check_empty(data_dir)?;
    let made = remove_restored(data_dir).and_then(|()| {
        let draft = data_dir.join(DRAFT_DIR);
        fs::create_dir(&draft).map_err(BackupError::io(draft.display()))?;
        sync(data_dir)?;
        let manifest = extract(backup, &draft, node_id, cluster).map_err(named)?;
        publish(&draft, data_dir)?;
        if !existed {
            sync(&data_dir.join(".."))?;
        }
        Ok(manifest)
    });
    // Clean up after a failed restore. If the cleanup fails too, the `restoring` folder stays and prevents a node from starting
    // with incomplete data.
    if made.is_err() && remove_restored(data_dir).is_ok() && !existed {
        let _ = fs::remove_dir(data_dir);
    }
    made
}

/// Rejects a data directory in which a restore is running or was interrupted. A node would start there without its data.
///
/// # Errors
/// Fails if the directory contains the temporary `restoring` folder.
pub(crate) fn check_no_unfinished_restore(data_dir: &Path) -> Result<(), String> {
    if data_dir.join(DRAFT_DIR).exists() {
        let path = data_dir.display();
        return Err(format!("the restore into {path} has not finished. If it was interrupted, run `taskquorum restore` again"));
    }
    Ok(())
}

/// Accepts a directory that is missing, empty, or contains only the leftovers of an interrupted restore.
fn check_empty(data_dir: &Path) -> Result<(), BackupError> {
    let entries = match fs::read_dir(data_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(BackupError::io(data_dir.display()))?,
    };
    let was_interrupted = data_dir.join(DRAFT_DIR).is_dir();
    for entry in entries {
        let name = entry.map_err(BackupError::io(data_dir.display()))?.file_name().to_string_lossy().into_owned();
        let is_leftover = was_interrupted && RESTORED.contains(&name.as_str());
        if !is_leftover && !OF_THE_VOLUME.contains(&name.as_str()) {
            let path = data_dir.display();
            return Err(BackupError::Refused(format!("{path} is not empty: it contains {name:?}. Restore into a new directory")));
        }
    }
    Ok(())
}

/// Locks the directory against a second restore until the returned file is closed. On network file systems that cannot lock a
/// directory, the restore continues without the lock.
fn lock(data_dir: &Path) -> Result<File, BackupError> {
    let directory = File::open(data_dir).map_err(BackupError::io(data_dir.display()))?;
    if matches!(directory.try_lock(), Err(TryLockError::WouldBlock)) {
        return Err(BackupError::Refused(format!(
            "another restore into {} is running. Wait for it to finish",
            data_dir.display()
        )));
    }
    Ok(directory)
}

fn remove_restored(data_dir: &Path) -> Result<(), BackupError> {
    for path in RESTORED.map(|name| data_dir.join(name)) {
        if path.exists() {
            fs::remove_dir_all(&path).map_err(BackupError::io(path.display()))?;
            sync(data_dir)?;
        }
    }
    Ok(())
}

/// Moves the extracted folders from the temporary folder `draft` into the data directory, and then removes `draft`.
fn publish(draft: &Path, data_dir: &Path) -> Result<(), BackupError> {
    for name in [BLOBS_DIR, SEED_DIR] {
        fs::rename(draft.join(name), data_dir.join(name)).map_err(BackupError::io(data_dir.display()))?;
    }
    sync(data_dir)?;
    fs::remove_dir(draft).map_err(BackupError::io(draft.display()))?;
    sync(data_dir)
}

fn sync(path: &Path) -> Result<(), BackupError> {
    File::open(path).and_then(|f| f.sync_all()).map_err(BackupError::io(path.display()))
}

fn extract(backup: &Path, draft: &Path, node_id: &str, cluster: &[String]) -> Result<Manifest, BackupError> {
    let folder = draft.join(SEED_DIR);
    fs::create_dir_all(&folder).map_err(BackupError::io(folder.display()))?;
    let mut reading = Reading::open(backup)?;
    let manifest = reading.manifest.clone();
    let mut files = Vec::new();
    for file in &manifest.files {
        if file.name.contains(['/', '\\', '\0']) || file.name.starts_with('.') || file.name == SEED_FILE {
            return Err(BackupError::Damaged(format!("the manifest lists the invalid file name {:?}", file.name)));
        }
        let path = folder.join(&file.name);
        let made = OpenOptions::new().write(true).create_new(true).open(&path).map_err(BackupError::io(path.display()))?;
        files.push((made, path));
    }
    reading.files(|at, bytes| {
        let (file, path) = &mut files[at];
        file.write_all(bytes).map_err(BackupError::io(path.display()))
    })?;
    for (file, path) in &files {
        file.sync_all().map_err(BackupError::io(path.display()))?;
    }
    drop(files);
    extract_blobs(&mut reading, &draft.join(BLOBS_DIR))?;
    let digest = reading.end()?;
    check_rows(&folder, &manifest)?;
    let mut cluster = cluster.to_vec();
    cluster.sort();
    let seed = SeedFile {
        digest: hex(&digest),
        revision: manifest.revision,
        cluster_us: manifest.cluster_us,
        state_hash: manifest.state_hash.clone(),
        node_id: node_id.to_owned(),
        cluster,
    };
    let json = serde_json::to_vec_pretty(&seed).map_err(|e| BackupError::Refused(e.to_string()))?;
    let path = folder.join(SEED_FILE);
    fs::write(&path, json).map_err(BackupError::io(path.display()))?;
    sync(&path)?;
    sync(&folder)?;
    sync(draft)?;
    Ok(manifest)
}

fn extract_blobs(reading: &mut Reading, folder: &Path) -> Result<(), BackupError> {
    fs::create_dir(folder).map_err(BackupError::io(folder.display()))?;
    for blob in &reading.manifest.blobs.clone() {
        let name = blob
            .id()
            .file_name()
            .ok_or_else(|| BackupError::Damaged(format!("the manifest lists the invalid SHA-256 {:?}", blob.sha256)))?;
        let path = folder.join(name);
        let mut file = File::create_new(&path).map_err(BackupError::io(path.display()))?;
        reading.blob(blob, &mut file)?;
        file.sync_all().map_err(BackupError::io(path.display()))?;
    }
    sync(folder)
}

/// Checks that the restored rows match the revision and the state hash in the manifest.
fn check_rows(folder: &Path, manifest: &Manifest) -> Result<(), BackupError> {
    let damaged = |e: String| BackupError::Damaged(format!("the restored rows failed verification: {e}"));
    let state = RocksState::open_read_only(folder, &RocksOptions::default()).map_err(|e| damaged(e.to_string()))?;
    let rows: &dyn StateRead = &state;
    let meta =
        meta_of(rows).map_err(|e| damaged(e.to_string()))?.ok_or_else(|| damaged("the metadata row is missing".to_owned()))?;
    let found = Machine::hash_of_rows(rows).map_err(|e| damaged(e.to_string()))?;
    if (meta.revision, hex(&found)) != (manifest.revision, manifest.state_hash.clone()) || meta.hash != found {
        return Err(damaged(format!(
            "the rows have the hash {} at revision {}, but the manifest has {} at revision {}",
            hex(&found),
            meta.revision,
            manifest.state_hash,
            manifest.revision
        )));
    }
    if meta.machine_version > machine::MACHINE_VERSION {
        return Err(BackupError::Refused(format!(
            "the backup needs state machine version {}, but this release supports only up to {}. Use a newer release",
            meta.machine_version,
            machine::MACHINE_VERSION
        )));
    }
    Ok(())
}

/// Returns a description of the restored backup (the seed) if the directory was restored and has not joined a cluster yet.
///
/// # Errors
/// Fails if the directory was restored for a different node or cluster.
pub(crate) fn seed_of(directory: &DataDirectory, node_id: &str, cluster: &[String]) -> Result<Option<Seed>, String> {
    let path = directory.seed_path().join(SEED_FILE);
    let json = match fs::read(&path) {
        Ok(json) => json,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(format!("{}: {error}. Check the disk and the file's permissions", path.display())),
    };
    let wrong =
        |problem: String| format!("{}: {problem}. Restore the backup again with this node's id and cluster", path.display());
    let seed: SeedFile = serde_json::from_slice(&json).map_err(|e| wrong(e.to_string()))?;
    if !seed.node_id.is_empty() && seed.node_id != node_id {
        return Err(wrong(format!("the backup was restored for node {:?}, but this node is {node_id:?}", seed.node_id)));
    }
    let mut names = cluster.to_vec();
    names.sort();
    if !seed.cluster.is_empty() && seed.cluster != names {
        return Err(wrong(format!(
            "the backup was restored for a cluster with the nodes {}, but the configured nodes are {}",
            seed.cluster.join(", "),
            names.join(", ")
        )));
    }
    let bytes = |text: &str| u128::from_str_radix(text, 16).map(|n| n.to_be_bytes().to_vec()).map_err(|e| wrong(e.to_string()));
    let (digest, hash) = (bytes(&seed.digest)?, bytes(&seed.state_hash)?);
    Ok(Some(Seed { digest, revision: seed.revision, cluster_us: seed.cluster_us, hash }))
}

/// Returns the initial log base and hard state for a cluster that starts from a restored backup.
pub(crate) fn seed_base(state_dir: String) -> (LogBase, HardState) {
    let base = LogBase { index: SEED_INDEX, term: SEED_TERM, chain: 0, state_dir };
    (base, HardState { term: SEED_TERM, vote: 0, commit: SEED_INDEX })
}

/// Creates the cluster's first state directory from the restored backup and syncs it to disk. The log does not refer to the
/// directory yet. Calling this again produces the same rows.
pub(crate) fn make_seeded_state(directory: &DataDirectory, bootstrap: &Bootstrap) -> Result<String, String> {
    let from = directory.seed_path();
    let failed = |e: std::io::Error| format!("{}: {e}. Check the disk and the directory's permissions", from.display());
    let (name, path) = directory.new_state_dir().map_err(|e| e.to_string())?;
    for entry in fs::read_dir(&from).map_err(failed)? {
        let file = entry.map_err(failed)?.file_name();
        if file.to_string_lossy() == SEED_FILE {
            continue;
        }
        // SST files are immutable and can be hard-linked. RocksDB rewrites the other files, so they are copied.
        let table = Path::new(&file).extension().is_some_and(|e| e == "sst");
        if !table || fs::hard_link(from.join(&file), path.join(&file)).is_err() {
            fs::copy(from.join(&file), path.join(&file)).map_err(failed)?;
        }
    }
    {
        let state = directory.open_state(&name).map_err(|e| e.to_string())?;
        let meta = meta_of(&state)
            .map_err(|e| e.to_string())?
            .ok_or("the restored state is damaged: it has no metadata row. Restore the backup again into an empty directory")?;
        if Some(&meta.hash) != bootstrap.seed.as_ref().map(|seed| &seed.hash) {
            return Err(
                "the restored state differs from the state that the nodes agreed on. Restore the same backup on every node"
                    .to_owned(),
            );
        }
        let changes = Machine::seed_rows(&state, bootstrap).map_err(|e| e.to_string())?;
        state.write(&changes).map_err(|e| e.to_string())?;
        state.flush().map_err(|e| e.to_string())?;
    }
    directory.sync_state_dir(&name).map_err(|e| e.to_string())?;
    Ok(name)
}

/// Finishes starting from a restored backup if the node stopped halfway, after saving its identity but before recording the
/// restored state in the log. Returns the state to use, or `None` if there was nothing to finish.
pub(crate) fn finish_seeding(directory: &DataDirectory, log: &mut dyn LogStore) -> Result<Option<Arc<RocksState>>, String> {
    let Some(identity) = log.identity().filter(|identity| identity.cluster_id != 0) else { return Ok(None) };
    let bootstrap = identity.bootstrap.clone().filter(|bootstrap| bootstrap.seed.is_some());
    let Some(bootstrap) = bootstrap.filter(|_| log.base().index == 0) else {
        directory.remove_seed().map_err(|e| e.to_string())?;
        return Ok(None);
    };
    let name = make_seeded_state(directory, &bootstrap)?;
    let (base, hard_state) = seed_base(name.clone());
    log.install(base, &hard_state).map_err(|e| e.to_string())?;
    Ok(Some(Arc::new(directory.open_state(&name).map_err(|e| e.to_string())?)))
}
