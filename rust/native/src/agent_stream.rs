//! The Python `AgentStream` class, which produces the pending messages for one connection of an agent.

use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use runtime::query::{self, Over, Told};
use runtime::{AgentNews, Handle};
use store::StateStore;

use crate::convert::{bytes, query_error, released, task_ids};
use crate::reads::{self, report_damage};

/// The tasks to requeue because they belong to another tenant, and the cancelled attempts to end.
type Withheld<'py> = (Vec<Bound<'py, PyBytes>>, Vec<(Bound<'py, PyBytes>, u32)>);

/// The result of `read`, as a tuple of: the JSON lines to send, whether more can be read immediately, the withheld assignments,
/// and the reason why the stream closed ("" while it is open).
type Read<'py> = (Bound<'py, PyBytes>, bool, Option<Withheld<'py>>, &'static str);

/// The result of `poll`, as a tuple of: the revision, the assignments, the commands, the invitations to bid, and the withheld
/// assignments.
type Polled<'py> = (u64, Bound<'py, PyBytes>, Bound<'py, PyBytes>, Bound<'py, PyBytes>, Option<Withheld<'py>>);

#[pyclass(frozen, module = "taskquorum_server._native")]
pub struct AgentStream {
    handle: Handle,
    /// Only one thread uses the stream at a time. The mutex exists to make the class `Sync`.
    stream: Mutex<query::AgentStream>,
}

impl AgentStream {
    pub fn new(handle: Handle, stream: query::AgentStream) -> Self {
        Self { handle, stream: Mutex::new(stream) }
    }
}

#[pymethods]
impl AgentStream {
    fn note(&self, agent: bool, tasks: Option<&[u8]>) -> PyResult<()> {
        let mut news = AgentNews { agent, all: tasks.is_none(), ..AgentNews::default() };
        task_ids(tasks.unwrap_or_default())?.into_iter().for_each(|id| news.add(Some(id)));
        self.stream.lock().note(news);
        Ok(())
    }

    fn poll<'py>(&self, py: Python<'py>, assignments_max: usize, calls: bool) -> PyResult<Polled<'py>> {
        let (revision, polled) = reads::read(py, &self.handle, |rows| self.stream.lock().poll(rows, assignments_max, calls))?;
        let withheld = withheld_lists(py, &polled.withheld);
        Ok((revision, bytes(py, &polled.assignments), bytes(py, &polled.commands), bytes(py, &polled.calls), withheld))
    }

    fn read<'py>(&self, py: Python<'py>, bytes_max: usize) -> PyResult<Read<'py>> {
        let told = released(py, || {
            let state = self.handle.state();
            report_damage(&self.handle, self.stream.lock().read(&*state.view(), bytes_max))
        });
        let Told { lines, more, withheld, over } = told.map_err(query_error)?;
        let over = match over {
            None => "",
            Some(Over::Unknown) => "unknown_agent",
            Some(Over::Stale) => "stale_agent",
        };
        Ok((bytes(py, &lines), more, withheld_lists(py, &withheld), over))
    }
}

/// Returns `None` in the usual case that nothing was withheld.
fn withheld_lists<'py>(py: Python<'py>, withheld: &query::Withheld) -> Option<Withheld<'py>> {
    if withheld.foreign.is_empty() && withheld.cancelled.is_empty() {
        return None;
    }
    let foreign = withheld.foreign.iter().map(|id| bytes(py, &id.0)).collect();
    let cancelled = withheld.cancelled.iter().map(|(id, epoch)| (bytes(py, &id.0), *epoch)).collect();
    Some((foreign, cancelled))
}
