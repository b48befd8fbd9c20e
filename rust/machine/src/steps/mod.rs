//! Durable work inside a task: recorded steps, what their calls cost, sleeps and awaited children.

mod calls;
mod cost;
mod record;
pub(crate) mod rows;
mod suspension;
