//! A task's journal, which is the recorded history of its steps and their cost, its sleeps, its awaited child tasks and its
//! questions.

mod calls;
pub(crate) mod cleanups;
pub(crate) mod cost;
mod dropped_children;
mod effect_sets;
pub(crate) mod effects;
mod fork;
mod graph_calls;
mod graph_failures;
mod graph_results;
pub(crate) mod key_reads;
pub(crate) mod map_children;
mod map_lists;
mod maps;
mod marks;
mod questions;
pub(crate) mod record;
mod replanning;
pub(crate) mod rewind;
pub(crate) mod rows;
mod suspension;
pub(crate) mod tolerated_failures;
pub(crate) mod versions;
