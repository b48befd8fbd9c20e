//! The integration tests of this crate. They form one program, because each further program would compile the helpers again.

#[path = "../common/mod.rs"]
mod common;
mod history;
mod operations;
mod promises;
mod script;

mod admission_backlog;
mod audit;
mod blobs;
mod conversation_updates;
mod conversations;
mod cost_limits;
mod customers;
mod effort;
mod groups;
mod journal_limits;
mod load;
mod maps;
mod old_logs;
mod property;
mod proposers_of_members;
mod retention;
mod scenarios;
mod seed;
mod shares;
mod step_limits;
mod versions;
