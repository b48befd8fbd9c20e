//! The integration tests of this crate. They form one program, because each further program would compile the helpers again.

#[path = "../common/mod.rs"]
mod common;
#[path = "../common/decoders.rs"]
mod decoders;

mod commands_json;
mod golden;
mod hostile;
mod versions;
