//! Fuzzes the backup format. Verification must never panic, and must reject a valid file after any byte has changed.
//!
//! The input is a manifest, a zero byte and the content of the files. It is verified as it is, and again with valid checksums.
#![no_main]

// The format is included by its path, because the crate `runtime` would also compile RocksDB's bindings and Raft.
#[allow(dead_code)]
#[path = "../../../rust/runtime/src/backup/format.rs"]
mod format;

/// The only item that the format needs from the rest of `runtime`.
mod query {
    #[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
    pub struct BlobFile {
        pub tenant: String,
        pub sha256: String,
        pub create_revision: u64,
        pub bytes: u64,
    }
}

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    verify(input);
    let mut parts = input.splitn(2, |byte| *byte == 0);
    let mut file = sealed(parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    if verify(&file) {
        let at = crc32c::crc32c(input) as usize % file.len();
        assert!(!verify(&file[..at]), "a file that ends after {at} bytes was accepted");
        file[at] ^= 1;
        assert!(!verify(&file), "a change of byte {at} was not noticed");
    }
});

fn sealed(manifest: &[u8], content: &[u8]) -> Vec<u8> {
    let mut file = [&format::MAGIC[..], &2_u32.to_le_bytes(), &(manifest.len() as u32).to_le_bytes()].concat();
    file.extend(crc32c::crc32c_append(crc32c::crc32c(&file), manifest).to_le_bytes());
    file.extend([manifest, content].concat());
    file.extend(xxhash_rust::xxh3::xxh3_128(&file).to_be_bytes());
    file.extend(format::END);
    file
}

fn verify(file: &[u8]) -> bool {
    let path = std::env::temp_dir().join(format!("taskquorum-fuzz-backup-{}", std::process::id()));
    std::fs::write(&path, file).expect("the scratch file can be written");
    let verified = format::verify(&path).is_ok();
    std::fs::remove_file(&path).expect("the scratch file can be removed");
    verified
}
