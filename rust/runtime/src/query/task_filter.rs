//! Decides whether a task matches the filters of a search.

use codec::TaskId;
use codec::command::{Label, Sharing};
use codec::row::{HeldBack, Holding, OrderedRun, Status, TaskError};
use machine::limits::RESOURCE_BYTES_MAX;
use prost::Message;

use super::failures::message_pattern;
use super::search::TaskQuery;
use super::{QueryError, Result};

/// The filters of a [`TaskQuery`], validated and parsed.
pub(super) struct Filter<'q> {
    query: &'q TaskQuery,
    /// The statuses that the query names, if it names any.
    pub named_statuses: Option<Vec<Status>>,
    /// The statuses that a matching task can have, or `None` for all.
    pub statuses: Option<Vec<Status>>,
    /// The parent whose index the search reads. A search for given ids reads no index.
    pub parent: Option<TaskId>,
    wanted_parent: Option<TaskId>,
    pub id: Option<IdPart>,
    lowercase_name: Option<String>,
    /// The free text in lower case, and as a part of an id if it can be one.
    text: Option<(String, Option<IdPart>)>,
}

impl<'q> Filter<'q> {
    pub fn new(query: &'q TaskQuery) -> Result<Self> {
        if query.claim.as_ref().is_some_and(|claim| claim.len() > RESOURCE_BYTES_MAX) {
            return Err(QueryError::Query(format!("resource must be at most {RESOURCE_BYTES_MAX} bytes long")));
        }
        for (field, name) in
            [("tenant", Some(&query.tenant)), ("task_type", query.task_type.as_ref()), ("session", query.session.as_ref())]
        {
            if name.is_some_and(|name| name.len() > 255) {
                return Err(QueryError::Query(format!("{field} must be at most 255 bytes long")));
            }
        }
        let named_statuses = query.status.as_deref().map(parse_statuses).transpose()?;
        let mut statuses = named_statuses.clone();
        if query.error_code.is_some() || query.error_message.is_some() {
            // Most stored tasks have completed, so leaving them out lets the status index skip most rows.
            statuses.get_or_insert_with(|| Status::ALL.to_vec()).retain(|status| *status != Status::Completed);
        }
        let whole_id = query.text.as_deref().filter(|text| TaskId::parse(text).is_some());
        let bad = |id: &str| QueryError::Query(format!("parent must be a task id (a UUID), got {id:?}"));
        let wanted_parent = query.parent.as_deref().map(|id| TaskId::parse(id).ok_or_else(|| bad(id))).transpose()?;
        Ok(Self {
            query,
            named_statuses,
            statuses,
            parent: wanted_parent.filter(|_| query.ids.is_none()),
            wanted_parent,
            id: query.id.as_deref().or(whole_id).map(IdPart::parse).transpose()?,
            text: query.text.as_deref().map(|text| (text.to_lowercase(), IdPart::parse(text).ok().filter(|_| text.len() >= 4))),
            lowercase_name: query.name.as_deref().map(str::to_lowercase),
        })
    }

    /// Returns true if the keys of one index are enough to decide which tasks match.
    pub fn needs_no_rows(&self) -> bool {
        let query = self.query;
        let texts = [&query.parent, &query.id, &query.name, &query.text, &query.budget, &query.error_code, &query.error_message];
        texts.iter().all(|text| text.is_none())
            && query.label.is_none()
            && query.session.is_none()
            && query.claim.is_none()
            && query.ids.is_none()
            && query.unchanged_since.is_none()
            && query.warning.is_none()
            && !(query.top_level || query.has_children || query.has_warnings || query.skip_cancel_requested)
            && (query.task_type.is_none() || query.status.is_none())
    }

    pub fn matches_id(&self, id: TaskId) -> bool {
        self.id.as_ref().is_none_or(|part| part.matches(id))
    }

    /// Checks the filters on a task's row. `has_children`, `budget` and `warning` also need other rows, which the search reads.
    pub fn matches(&self, id: TaskId, task: &Searched) -> bool {
        let has_text = |(text, part): &(String, Option<IdPart>)| {
            part.as_ref().is_some_and(|part| part.matches(id))
                || [&task.name, &task.task_type].iter().any(|field| field.to_lowercase().contains(text))
        };
        let query = self.query;
        let (code, message) = task.error.as_ref().map_or(("", ""), |error| (&error.code, &error.message));
        task.tenant == query.tenant
            && self.statuses.as_ref().is_none_or(|statuses| statuses.contains(&task.status()))
            && query.task_type.as_ref().is_none_or(|wanted| task.task_type == *wanted)
            && query.session.as_deref().is_none_or(|wanted| task.session() == Some(wanted))
            && self.wanted_parent.is_none_or(|parent| task.parent_id == parent.0)
            && query.unchanged_since.is_none_or(|revision| task.revision <= revision)
            && (!query.top_level || (task.parent_id.is_empty() && task.clone_of.is_empty()))
            && !(query.skip_cancel_requested && task.cancel_requested)
            && query.created_after_us.is_none_or(|after_us| task.created_wall_us > after_us)
            && query.created_before_us.is_none_or(|before_us| task.created_wall_us < before_us)
            && query.label.as_ref().is_none_or(|(key, value)| task.labels.iter().any(|l| l.key == *key && l.value == *value))
            && self.lowercase_name.as_ref().is_none_or(|wanted| task.name.to_lowercase().contains(wanted))
            && self.text.as_ref().is_none_or(has_text)
            && query.claim.as_deref().is_none_or(|wanted| task.claims(wanted))
            && (!query.has_warnings || task.has_warnings)
            && (!query.has_children || task.join.is_some() || task.steps.is_some())
            && query.error_code.as_ref().is_none_or(|wanted| code == wanted)
            && query.error_message.as_ref().is_none_or(|wanted| message == wanted || message_pattern(message) == *wanted)
    }
}

fn parse_statuses(names: &str) -> Result<Vec<Status>> {
    let unknown = |name: &str| {
        QueryError::Query(format!("status must be one of {}, got {name:?}", Status::ALL.map(Status::name).join(", ")))
    };
    let mut statuses =
        names.split(',').map(|name| Status::from_name(name).ok_or_else(|| unknown(name))).collect::<Result<Vec<_>>>()?;
    statuses.sort_unstable();
    statuses.dedup();
    Ok(statuses)
}

/// The fields of a [`codec::row::TaskRow`] that a search reads, under the same tags. Skipping the other fields makes decoding
/// several times faster.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Searched {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(bytes = "vec", tag = "3")]
    pub parent_id: Vec<u8>,
    #[prost(string, tag = "4")]
    pub task_type: String,
    #[prost(enumeration = "Status", tag = "5")]
    pub status: i32,
    #[prost(uint64, tag = "7")]
    pub created_wall_us: u64,
    #[prost(uint64, tag = "14")]
    revision: u64,
    #[prost(message, repeated, tag = "22")]
    pub labels: Vec<Label>,
    #[prost(message, optional, tag = "28")]
    pub join: Option<()>,
    #[prost(message, optional, tag = "32")]
    pub error: Option<TaskError>,
    #[prost(bytes = "vec", tag = "73")]
    pub clone_of: Vec<u8>,
    #[prost(message, optional, boxed, tag = "110")]
    sharing: Option<Box<Sharing>>,
    #[prost(bool, tag = "111")]
    admitted: bool,
    #[prost(enumeration = "HeldBack", tag = "112")]
    held_back: i32,
    #[prost(message, optional, tag = "160")]
    pub steps: Option<()>,
    #[prost(bool, tag = "170")]
    pub cancel_requested: bool,
    #[prost(bool, tag = "171")]
    pub has_warnings: bool,
    #[prost(message, optional, boxed, tag = "180")]
    holding: Option<Box<Holding>>,
    #[prost(message, optional, tag = "203")]
    run: Option<OrderedRun>,
}

impl Searched {
    fn session(&self) -> Option<&str> {
        self.run.as_ref().filter(|_| self.parent_id.is_empty() && self.clone_of.is_empty())?.session()
    }

    pub fn holds_claims(&self) -> bool {
        self.admitted || self.holding.as_ref().is_some_and(|holding| holding.claims)
    }

    fn claims(&self, wanted: &str) -> bool {
        let mut patterns = self.sharing.iter().flat_map(|sharing| sharing.reads.iter().chain(&sharing.writes));
        let holds_or_waits = self.holds_claims() || self.held_back() == HeldBack::Claim;
        holds_or_waits && patterns.any(|pattern| pattern.contains(wanted) || codec::pattern::meet(pattern, wanted))
    }

    pub fn budget(&self) -> &str {
        self.sharing.as_ref().map_or("", |sharing| &sharing.budget)
    }
}

/// The beginning or the end of a task id.
pub(super) struct IdPart {
    digits: u128,
    /// Number of an id's bits that the part does not cover.
    free_bits: u32,
    can_begin: bool,
    can_end: bool,
}

impl IdPart {
    fn parse(text: &str) -> Result<Self> {
        const SHAPE: &[u8] = b"00000000-0000-0000-0000-000000000000";
        let hex = text.replace('-', "");
        let digits = u128::from_str_radix(&hex, 16).ok().filter(|_| hex.len() <= 32 && !hex.starts_with('+'));
        let Some(digits) = digits else {
            return Err(QueryError::Query(format!("id must be a task id, or its beginning or end, got {text:?}")));
        };
        // The dashes show which end of an id the text can be. Text without dashes can be either.
        let shape: Vec<u8> = text.bytes().map(|c| if c == b'-' { c } else { b'0' }).collect();
        let is_plain = hex.len() == text.len();
        let free_bits = 128 - 4 * hex.len() as u32;
        let can_begin = is_plain || SHAPE.starts_with(&shape);
        Ok(Self { digits, free_bits, can_begin, can_end: is_plain || SHAPE.ends_with(&shape) })
    }

    fn matches(&self, id: TaskId) -> bool {
        let id = u128::from_be_bytes(id.0);
        (self.can_begin && id >> self.free_bits == self.digits)
            || (self.can_end && id & (u128::MAX >> self.free_bits) == self.digits)
    }

    /// Returns the lowest and the highest matching id, if all matching ids are adjacent.
    pub fn range(&self) -> Option<(TaskId, TaskId)> {
        let lowest = self.digits << self.free_bits;
        let highest = lowest | !(u128::MAX << self.free_bits);
        (self.free_bits == 0 || !self.can_end).then(|| (TaskId(lowest.to_be_bytes()), TaskId(highest.to_be_bytes())))
    }
}
