//! Feeds arbitrary bytes to every decoder. A decoder may fail, but must not panic or allocate far more than the input's size.
#![no_main]

#[path = "../../../rust/codec/tests/common/decoders.rs"]
mod decoders;

use codec::frame::HEADER_BYTES;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    decoders::decode_all(bytes);
    if bytes.len() > HEADER_BYTES {
        decoders::decode_all(&bytes[HEADER_BYTES..]);
    }
});
