//! [`NetGroup`] runs many `Net` instances on one thread, for a process that hosts many observers.

use std::io;
use std::os::fd::AsRawFd;
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

use crate::net::Net;

/// Waits for activity on any of several `Net` instances by polling their poll descriptors.
pub struct NetGroup {
    poll: Poll,
    events: Events,
}

impl NetGroup {
    /// Creates a group for up to `nets_max` instances.
    ///
    /// # Errors
    /// Fails if the process has run out of file descriptors.
    pub fn new(nets_max: usize) -> io::Result<Self> {
        Ok(Self { poll: Poll::new()?, events: Events::with_capacity(nets_max.max(1)) })
    }

    /// Registers `net`, so that `wait` reports `key` when it has work to do. A dropped `Net` is removed automatically.
    ///
    /// # Errors
    /// Fails if the descriptor cannot be registered with the poll.
    pub fn add(&self, key: usize, net: &Net) -> io::Result<()> {
        self.poll.registry().register(&mut SourceFd(&net.poll.as_raw_fd()), Token(key), Interest::READABLE)
    }

    /// Waits for up to `timeout`, and adds the key of each `Net` with pending I/O to `ready`. The caller must then call
    /// [`Net::turn`] on each of them.
    ///
    /// Pending I/O is reported only once. If one call to `turn` does not handle all of it, [`Net::due_in`] returns zero, and the
    /// caller must call `turn` again.
    ///
    /// # Errors
    /// Fails if polling fails.
    pub fn wait(&mut self, timeout: Duration, ready: &mut Vec<usize>) -> io::Result<()> {
        match self.poll.poll(&mut self.events, Some(timeout)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            result => result?,
        }
        ready.extend(self.events.iter().map(|event| event.token().0));
        Ok(())
    }
}
