//! The `AgentStream` class: what one connection of an agent is still to be told.

use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use runtime::query::{self, Over, Told};
use runtime::{AgentNews, Handle};
use store::StateStore;

use crate::convert::{bytes, query_error, released, task_ids};
use crate::reads::report_damage;

/// (lines, whether there is more to read at once, tasks of other tenants, why the stream is over or "")
type Read<'py> = (Bound<'py, PyBytes>, bool, Vec<Bound<'py, PyBytes>>, &'static str);

#[pyclass(frozen, module = "taskquorum_server._native")]
pub struct AgentStream {
    handle: Handle,
    /// Used by one thread at a time; the lock makes the class shareable.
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

    fn read<'py>(&self, py: Python<'py>, bytes_max: usize) -> PyResult<Read<'py>> {
        let told = released(py, || {
            let state = self.handle.state();
            report_damage(&self.handle, self.stream.lock().read(&*state.view(), bytes_max))
        });
        let Told { lines, more, foreign, over } = told.map_err(query_error)?;
        let over = match over {
            None => "",
            Some(Over::Unknown) => "unknown_agent",
            Some(Over::Stale) => "stale_agent",
        };
        Ok((bytes(py, &lines), more, foreign.iter().map(|id| bytes(py, &id.0)).collect(), over))
    }
}
