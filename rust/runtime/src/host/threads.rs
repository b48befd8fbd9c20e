//! Starts the node's threads, lets them wait for work, and aborts the process if one of them panics.

use std::any::Any;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Select};

/// Starts a thread that the node cannot run without. If the thread panics, the process logs its name and the reason and aborts,
/// because a partly failed node could still respond to peers but must not vote.
pub fn spawn_vital(name: &'static str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    Builder::new().name(format!("tq-{name}")).spawn(move || {
        // `AssertUnwindSafe` is sound here, because only the panic message is read afterwards.
        if let Err(panic) = catch_unwind(AssertUnwindSafe(work)) {
            log::error!(
                "the {name} thread panicked: {}. The process is aborting. Restart the node and report this bug",
                reason(&panic)
            );
            std::process::abort();
        }
    })
}

/// Waits for a message, for at most `timeout` if one is given.
///
/// [`Receiver::recv`] spins and yields the processor several times before it sleeps. That costs time for every log entry, and a
/// thread that has yielded is not woken by the message, so it waits behind the other threads of a busy machine. [`Select`]
/// puts the thread to sleep without yielding first.
pub fn receive<T>(receiver: &Receiver<T>, timeout: Option<Duration>) -> Result<T, RecvTimeoutError> {
    let mut select = Select::new();
    select.recv(receiver);
    let selected = match timeout {
        Some(timeout) => select.select_timeout(timeout).map_err(|_| RecvTimeoutError::Timeout)?,
        None => select.select(),
    };
    Ok(selected.recv(receiver)?)
}

fn reason(panic: &Box<dyn Any + Send>) -> &str {
    panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}
