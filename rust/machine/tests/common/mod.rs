//! A state machine on in-memory rows for tests, with checks of its invariants that can run after every log entry.
#![allow(dead_code)]

pub mod blobs;
pub mod budgets;
pub mod conversations;
pub mod holds;
pub mod steps;

use std::collections::{BTreeMap, BTreeSet};

use codec::command::{Amount, Body, Label, RegisterAgent, Submit, TaskSpec};
use codec::log::{Bootstrap, BootstrapMember};
use codec::row::{self, Cf, Change, ConflictRow, DocumentRow, EventKind, EventRow, HeldBack, KeyRow, LockRow, NegotiationRow};
use codec::row::{ReadError, SharedKind, StateRead, Status, TaskRow, index};
use codec::{Command, EntryPayload, TaskId};
use machine::{Applied, LoadPath, Machine};

/// Indexes whose entries are not tasks.
const OTHER_INDEXES: [u8; 10] = [
    index::BY_FORKED_CONVERSATION,
    index::BY_USE,
    index::BY_LIVE,
    index::BY_KEY_AGE,
    index::BY_DUE,
    index::BY_CONFLICT,
    index::BY_CONFLICT_AGE,
    index::BY_AUDIT_AGE,
    index::BY_CALL,
    index::BY_LEASE,
];

/// A state store in memory.
#[derive(Clone, Default, PartialEq)]
pub struct Rows(pub BTreeMap<(Cf, Vec<u8>), Vec<u8>>);

impl Rows {
    pub fn write(&mut self, changes: &[Change]) {
        for Change { cf, key, value } in changes {
            match value {
                Some(value) => self.0.insert((*cf, key.clone()), value.clone()),
                None => self.0.remove(&(*cf, key.clone())),
            };
        }
    }

    pub fn family(&self, cf: Cf) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.range((cf, Vec::new())..).take_while(move |((c, _), _)| *c == cf).map(|((_, k), v)| (k.as_slice(), v.as_slice()))
    }

    /// Returns the index keys with the given prefix, including those that are stored in groups.
    pub fn index_keys(&self, prefix: &[u8]) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        let scanned = index::scan_keys(self, prefix, prefix, &mut |key| {
            keys.push(key.to_vec());
            true
        });
        scanned.expect("memory can be read");
        assert!(keys.is_sorted_by(|a, b| a < b), "index keys are in order, and none is stored twice");
        keys
    }

    /// Returns the events of each revision that has any.
    pub fn events(&self) -> Vec<(u64, Vec<row::Event>)> {
        let mut all = Vec::new();
        for (key, value) in self.family(Cf::Event) {
            let (row, last) = (row::decode::<EventRow>(value).expect("an event row"), key.try_into().expect("a revision"));
            all.extend(row.by_revision(u64::from_be_bytes(last)).map(|(revision, events)| (revision, events.to_vec())));
        }
        all
    }

    pub fn tasks(&self) -> impl Iterator<Item = (TaskId, TaskRow)> {
        self.family(Cf::Task).map(|(key, value)| (TaskId::from_slice(key).expect("an id"), row::decode(value).expect("a row")))
    }
}

impl StateRead for Rows {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        Ok(self.0.get(&(cf, key.to_vec())).cloned())
    }

    fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError> {
        for ((family, key), value) in self.0.range((cf, start.max(prefix).to_vec())..) {
            if *family != cf || !key.starts_with(prefix) || !visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}

pub const PROPOSER: u64 = 7;
pub const START_WALL_US: u64 = 1_700_000_000_000_000;

/// A state machine with its rows, one open proposer, and the clocks that give log entries their timestamps.
pub struct Cluster {
    pub machine: Machine,
    pub rows: Rows,
    pub cluster_us: u64,
    pub wall_us: u64,
    pub sequence: u64,
    pub log: Vec<EntryPayload>,
    /// The rows before the first entry of `log`.
    origin: Rows,
}

pub fn first_rows() -> Rows {
    let member = |n: u64| BootstrapMember { node_id: format!("n{n}"), raft_id: n, address: format!("host:{n}") };
    let bootstrap = Bootstrap {
        disk_bytes: 0,
        cluster_id: 99,
        members: (1..=3).map(member).collect(),
        wall_us: START_WALL_US,
        seed: None,
        machine_version: machine::MACHINE_VERSION,
    };
    let mut rows = Rows::default();
    rows.write(&Machine::bootstrap_rows(&bootstrap));
    rows
}

impl Cluster {
    pub fn new() -> Self {
        let rows = first_rows();
        let machine = Machine::load(&rows).expect("bootstrap rows load");
        let mut cluster =
            Self { machine, origin: rows.clone(), rows, cluster_us: 0, wall_us: START_WALL_US, sequence: 0, log: Vec::new() };
        let open = Body::OpenProposer(codec::command::OpenProposer { node_id: "tester".into() });
        cluster.apply(vec![Command { proposer: PROPOSER, body: Some(open), ..Command::default() }]);
        cluster
    }

    /// Returns a cluster that is still on an earlier machine version.
    pub fn of_version(machine_version: u32) -> Self {
        Self::new().lowered_to(machine_version)
    }

    /// Puts a cluster that has no tasks yet on an earlier machine version.
    pub fn lowered_to(self, machine_version: u32) -> Self {
        let mut cluster = self;
        assert_eq!(cluster.rows.tasks().count(), 0);
        let stored = cluster.rows.0.get_mut(&(Cf::Meta, Vec::new())).expect("the meta row");
        *stored = row::encode(&row::MetaRow { machine_version, ..row::decode(stored).expect("a row") });
        cluster.machine = Machine::load(&cluster.rows).expect("the rows load");
        (cluster.origin, cluster.log) = (cluster.rows.clone(), Vec::new());
        cluster
    }

    pub fn open_proposer(&mut self) {
        let open = Body::OpenProposer(codec::command::OpenProposer { node_id: "m1".into() });
        self.apply(vec![Command { proposer: PROPOSER, body: Some(open), ..Command::default() }]);
    }

    pub fn command(&mut self, body: Body) -> Command {
        if body.leader_only() {
            return Command { term: 1, body: Some(body), ..Command::default() };
        }
        self.sequence += 1;
        Command {
            proposer: PROPOSER,
            sequence: self.sequence,
            resolved_below: self.sequence,
            body: Some(body),
            ..Command::default()
        }
    }

    pub fn run(&mut self, bodies: Vec<Body>) -> Applied {
        let commands = bodies.into_iter().map(|body| self.command(body)).collect();
        self.apply(commands)
    }

    pub fn apply(&mut self, commands: Vec<Command>) -> Applied {
        let index = self.machine.applied_index() + 1;
        let payload = EntryPayload { cluster_us: self.cluster_us, wall_us: self.wall_us, seed: index * 31, commands };
        let applied = self.machine.apply(&self.rows, index, 1, &payload).expect("memory can be read");
        self.rows.write(&applied.changes);
        self.log.push(payload);
        // Advance the clock past any skipped time, as the leader does.
        self.cluster_us = self.cluster_us.max(self.machine.cluster_us());
        applied
    }

    pub fn advance_ms(&mut self, ms: u64) {
        self.cluster_us += ms * 1_000;
        self.wall_us += ms * 1_000;
    }

    pub fn row(&self, id: TaskId) -> Option<TaskRow> {
        let value = self.rows.get(Cf::Task, &id.0).expect("memory can be read")?;
        Some(row::decode(&value).expect("a row"))
    }

    pub fn value(&self, id: TaskId, kind: row::ValueKind) -> Option<String> {
        row::task_value(&self.rows, id, kind).expect("memory can be read").map(|value| String::from_utf8(value).expect("text"))
    }

    /// Checks all invariants by recomputing the expected state from the rows.
    pub fn check(&self) {
        assert_eq!(self.machine.hash(), Machine::hash_of_rows(&self.rows).expect("readable"), "state hash");
        for path in [LoadPath::Sweep, LoadPath::Index] {
            let loaded = Machine::load_by(&self.rows, path).expect("the rows load");
            assert_eq!(self.machine.difference(&loaded), None, "memory rebuilt from rows by {path:?}");
        }
        let mut by_status = [0u64; 13];
        let mut expected_index: BTreeMap<Vec<u8>, ()> = BTreeMap::new();
        let mut used: BTreeMap<(String, String), u64> = BTreeMap::new();
        for (id, row) in self.rows.tasks() {
            let status = Status::try_from(row.status).expect("a status");
            by_status[status as usize] += 1;
            expect_index(&mut expected_index, self.machine.meta(), id, &row);
            if status.held() {
                for need in &row.requirements.clone().expect("normalised").resources {
                    *used.entry((row.assigned_agent_id.clone(), need.name.clone())).or_default() += need.amount;
                }
            }
            assert_eq!(self.machine.task(id).is_some(), !status.ended(), "{id} is in memory exactly while it is live");
            self.check_family(id, &row, status);
        }
        for task in self.machine.stopping().map(|row| &row.occupant) {
            for need in &task.requirements.clone().expect("normalised").resources {
                *used.entry((task.assigned_agent_id.clone(), need.name.clone())).or_default() += need.amount;
            }
        }
        let meta = self.machine.meta();
        assert_eq!(meta.tasks_by_status, by_status);
        assert_eq!(by_status.iter().sum::<u64>(), meta.tasks_submitted - meta.tasks_forgotten);
        for key in self.rows.index_keys(&[]).iter().filter(|key| !OTHER_INDEXES.contains(&key[0])) {
            assert!(expected_index.remove(key).is_some(), "unexpected row in index {}", key[0] as char);
        }
        assert!(expected_index.is_empty(), "{} index rows are missing", expected_index.len());
        for range in row::live_ranges(&self.rows).expect("memory can be read") {
            assert!(self.machine.tasks().any(|(id, _)| index::live_range(id) == range), "{range} is marked without a live task");
        }
        for (id, agent) in self.machine.agents() {
            let fetched = self.rows.tasks().filter(|(_, row)| row.ahead_agent_id == **id).map(|(task, _)| task);
            assert_eq!(fetched.collect::<Vec<_>>(), agent.ahead().into_iter().collect::<Vec<_>>(), "fetched ahead by {id}");
            assert!(
                agent.ahead().is_none() || agent.held().next().is_some(),
                "{id} has a prefetched task but no running task for it to follow"
            );
            for (total, taken) in agent.row().resources.iter().zip(agent.used()) {
                assert!(*taken <= total.amount);
                assert_eq!(*taken, used.get(&(id.to_string(), total.name.clone())).copied().unwrap_or(0));
            }
        }
        assert_eq!(meta.idempotency_rows as usize, self.rows.family(Cf::Idempotency).count());
        let audits = row::key::all_shared(SharedKind::Audit);
        assert_eq!(meta.audits as usize, self.rows.family(Cf::Key).filter(|(key, _)| key.starts_with(&audits)).count());
        steps::check(self);
        blobs::check(self);
        holds::check(self);
        conversations::check(self);
        self.check_documents();
        self.check_locks();
    }

    pub fn lock(&self, name: &str) -> LockRow {
        let key = row::key::shared(SharedKind::Lock, &row::key::tenant_scoped("default", name));
        let stored = self.rows.get(Cf::Key, &key).expect("memory can be read");
        stored.map(|value| row::decode(&value).expect("a row")).unwrap_or_default()
    }

    /// Returns the key's revision, or 0 if the key does not exist.
    pub fn key_revision(&self, name: &str) -> u64 {
        let stored = self.rows.get(Cf::Key, &row::key::tenant_scoped("default", name)).expect("memory can be read");
        stored.map_or(0, |value| row::decode::<KeyRow>(&value).expect("a row").revision)
    }

    /// Checks that each lock has one exclusive holder or only shared holders, and that no waiter could be granted the lock.
    /// Attempts that hold or wait for a lock must still be running.
    fn check_locks(&self) {
        let all = row::key::all_shared(SharedKind::Lock);
        for (_, value) in self.rows.family(Cf::Key).filter(|(key, _)| key.starts_with(&all)) {
            let mut lock: LockRow = row::decode(value).expect("a row");
            assert!(!lock.holders.is_empty(), "{lock:?}");
            let first = lock.waiting.first();
            assert!(first.is_none_or(|wait| !(wait.shared && lock.holders.iter().all(|hold| hold.shared))), "{lock:?}");
            holds::check_lock(self, &lock);
            lock.holders.retain(|hold| !hold.kept);
            lock.waiting.retain(|wait| !wait.is_placeholder);
            assert!(lock.holders.len() <= 1 || lock.holders.iter().all(|hold| hold.shared), "{lock:?}");
            let owners = lock.holders.iter().map(|hold| &hold.owner).chain(lock.waiting.iter().map(|wait| &wait.owner));
            let owners: Vec<_> = owners.flatten().collect();
            for owner in &owners {
                assert_eq!(owners.iter().filter(|other| other == &owner).count(), 1, "{owner:?} appears twice in {lock:?}");
                let attempt = TaskId::from_slice(&owner.task_id).ok().map(|task| self.row(task).expect("a task"));
                assert!(attempt.is_none_or(|task| task.status().held() && task.epoch == owner.epoch), "{owner:?}");
            }
        }
        budgets::check(self);
        self.check_conflicts();
        self.check_claims();
    }

    /// Checks that each conflict is indexed by its tasks, or by age if it has none, and that open conflicts match the waiting
    /// tasks.
    fn check_conflicts(&self) {
        let prefix = row::key::all_shared(SharedKind::Conflict);
        let mut expected = BTreeSet::new();
        let mut open = 0;
        for (key, value) in self.rows.family(Cf::Key).filter(|(key, _)| key.starts_with(&prefix)) {
            let record: ConflictRow = row::decode(value).expect("a row");
            let (revision, position) = row::key::conflict_at_end(key).expect("a name");
            let tasks: Vec<TaskId> = record.parties.iter().filter_map(|p| TaskId::from_slice(&p.task_id).ok()).collect();
            expected.extend(tasks.iter().map(|task| index::by_conflict(*task, revision, position)));
            if tasks.is_empty() {
                expected.insert(index::by_conflict_age(record.wall_us, &key[prefix.len()..]));
            }
            if record.open {
                open += 1;
                let waits = self.row(tasks[0]).expect("a task that waits");
                assert_eq!((waits.conflict_revision, waits.conflict_position), (revision, position), "{}", tasks[0]);
            }
        }
        let indexes = [index::BY_CONFLICT, index::BY_CONFLICT_AGE];
        let found = self.rows.family(Cf::Index).filter(|(key, _)| indexes.contains(&key[0])).map(|(key, _)| key.to_vec());
        assert!(found.collect::<BTreeSet<_>>() == expected, "index rows of conflicts");
        let waiting = self.rows.tasks().filter(|(_, row)| row.conflict_revision > 0).count();
        assert_eq!(waiting, open, "tasks that wait, and open conflicts");
    }

    /// Checks that no two tasks hold conflicting claims, and that a task that waits for a claim is blocked by a task that exists.
    fn check_claims(&self) {
        let sharing: Vec<(TaskId, TaskRow)> = self.rows.tasks().filter(|(_, row)| row.sharing.is_some()).collect();
        let has: Vec<_> = sharing.iter().filter(|(_, row)| row.admitted || holds::keeps_claims(row)).collect();
        let meet = |one: &[String], other: &[String]| one.iter().any(|a| other.iter().any(|b| codec::pattern::meet(a, b)));
        for (at, (id, one)) in has.iter().enumerate() {
            for (other_id, other) in &has[at + 1..] {
                if !(one.admitted && other.admitted) && holds::are_in_line(self, *id, *other_id) {
                    continue;
                }
                let (one, other) = (one.sharing.as_ref().expect("shares"), other.sharing.as_ref().expect("shares"));
                let clash =
                    meet(&one.writes, &other.writes) || meet(&one.writes, &other.reads) || meet(&one.reads, &other.writes);
                assert!(!clash, "{id} and {other_id} have resources that clash");
            }
        }
        for (id, row) in sharing.iter().filter(|(_, row)| row.held_back == HeldBack::Claim as i32) {
            let other = TaskId::parse(&row.held_back_by).and_then(|other| self.row(other)).expect("a task that has it");
            assert!(
                other.admitted || holds::keeps_claims(&other) || other.held_back == HeldBack::Claim as i32,
                "{id} is blocked by a task that neither holds nor waits for a claim"
            );
        }
        self.check_negotiations();
    }

    /// Checks that only ready or assigned tasks have a negotiation, and that each agent that still has to bid can find its call
    /// in the index.
    fn check_negotiations(&self) {
        let prefix = row::key::all_shared(SharedKind::Negotiation);
        let mut calls = BTreeSet::new();
        for (key, value) in self.rows.family(Cf::Key).filter(|(key, _)| key.starts_with(&prefix)) {
            let id = TaskId::from_slice(&key[key.len() - 16..]).expect("an id");
            let task = self.row(id).expect("a negotiated task has a row");
            let row: NegotiationRow = row::decode(value).expect("a row");
            assert!(task.status() == Status::Ready || task.status().held(), "{id} is negotiated and {}", task.status().name());
            assert_eq!(
                task.status().held(),
                row.until_cluster_us == 0,
                "the negotiation of {id} must have a deadline exactly while the task is unassigned"
            );
            assert!(!task.negotiated && row.round <= 3);
            if row.awarded == 0 && !row.wants_offer {
                let answered = |agent: &&String| !row.bids.iter().any(|bid| bid.round == row.round && bid.agent_id == **agent);
                calls.extend(row.called.iter().filter(answered).map(|agent| index::by_call(agent, id)));
            }
        }
        let found = self.rows.family(Cf::Index).filter(|(key, _)| key[0] == index::BY_CALL);
        assert_eq!(found.map(|(key, _)| key.to_vec()).collect::<BTreeSet<_>>(), calls);
        self.check_keys();
    }

    /// Checks that keys are indexed by their lease, that reads at past revisions match the events, and that no older history is
    /// kept.
    fn check_keys(&self) {
        let all = || self.rows.family(Cf::Key).filter(|(key, _)| key[0] != 0);
        let leased = all().filter_map(|(key, value)| {
            let row = row::decode::<KeyRow>(value).expect("a row");
            let name = std::str::from_utf8(&key[8..]).expect("a name of the tenant `default`");
            (!row.lease.is_empty()).then(|| index::by_lease(&row::key::tenant_scoped("default", &row.lease), name))
        });
        let found = self.rows.family(Cf::Index).filter(|(key, _)| key[0] == index::BY_LEASE);
        assert_eq!(found.map(|(key, _)| key.to_vec()).collect::<BTreeSet<_>>(), leased.collect::<BTreeSet<_>>());
        let (mut keys, mut kept) = (BTreeMap::<String, Vec<u8>>::new(), 0);
        let oldest = machine::oldest_key_revision(self.machine.meta());
        let range = |revision| machine::KeyRange {
            tenant: "default",
            prefix: "",
            after: None,
            revision: Some(revision),
            keys_max: 100,
            rows_max: usize::MAX,
            bytes_max: usize::MAX,
        };
        let read = |revision| machine::keys(&self.rows, &range(revision)).expect("readable").rows;
        for (name, row) in read(oldest) {
            keys.insert(name, row.value);
        }
        for (revision, events) in self.rows.events() {
            for event in events.iter().filter(|event| event.kind().aggregate() == "kv") {
                kept += usize::from(event.replaced > 0);
                let name = String::from_utf8(event.id.clone()).expect("a name");
                match event.kind() {
                    EventKind::KeyPut => drop(keys.insert(name, event.value.clone())),
                    _ => drop(keys.remove(&name)),
                }
            }
            // Retention deletes whole rows, so the oldest row can start with revisions that cannot be read any more.
            if revision < oldest {
                continue;
            }
            let then = read(revision);
            assert!(then.iter().map(|(name, row)| (name, &row.value)).eq(&keys), "the keys at revision {revision}");
            for (name, row) in &then {
                let alone = machine::key_at(&self.rows, "default", name, revision).expect("readable");
                assert_eq!(alone.as_ref(), Some(row), "{name} at revision {revision}");
            }
        }
        let past = row::key::all_shared(SharedKind::KeyHistory);
        assert_eq!(self.rows.family(Cf::Key).filter(|(key, _)| key.starts_with(&past)).count(), kept, "past rows");
    }

    /// Checks the document count, and that schedules are indexed by their next due time.
    fn check_documents(&self) {
        let documents: Vec<_> =
            self.rows.family(Cf::Key).filter(|(key, _)| key[0] == 0 && key[1] < SharedKind::Lease as u8).collect();
        assert_eq!(self.machine.meta().documents as usize, documents.len());
        let due = documents.iter().map(|(key, value)| (row::decode::<DocumentRow>(value).expect("a row").next_wall_us, *key));
        let expected: BTreeSet<Vec<u8>> = due.filter(|(at, _)| *at > 0).map(|(at, key)| index::by_due(at, key)).collect();
        let found = self.rows.family(Cf::Index).filter(|(key, _)| key[0] == index::BY_DUE);
        assert_eq!(found.map(|(key, _)| key.to_vec()).collect::<BTreeSet<_>>(), expected);
    }

    /// Checks that an unfinished parent's child counts are correct, and that a dynamically added child does not outlive the
    /// attempt that added it.
    fn check_family(&self, id: TaskId, row: &TaskRow, status: Status) {
        let parent = TaskId::from_slice(&row.parent_id).ok().and_then(|parent| self.row(parent));
        if let Some(parent) = parent.filter(|p| row.parent_epoch > 0 && !p.status().ended() && !status.ended()) {
            let stands = row.call.is_some() || (parent.join.is_some() && joined_epoch(&parent) == row.parent_epoch);
            assert!(stands || row.is_being_cancelled(), "{id} outlived the attempt that added it");
        }
        if row.join.is_some() && !status.ended() {
            let is_joined = |child: &TaskRow| child.call.is_none() && child.parent_epoch == joined_epoch(row);
            let children = self.rows.tasks().filter(|(_, child)| child.parent_id == id.0 && is_joined(child));
            let (mut all, mut ended) = (0, 0);
            for (_, child) in children {
                all += 1;
                ended += u32::from(child.status().ended());
            }
            assert_eq!((all, ended), (row.children, row.children_ended), "the children of {id}");
        }
    }

    /// Checks that replaying the log on a second state machine produces the same rows.
    pub fn check_replay(&self) {
        let mut rows = self.origin.clone();
        let mut machine = Machine::load(&rows).expect("the first rows load");
        for payload in &self.log {
            let applied = machine.apply(&rows, machine.applied_index() + 1, 1, payload).expect("readable");
            rows.write(&applied.changes);
        }
        assert!(rows == self.rows, "a replay gives the same rows");
        assert_eq!(machine.difference(&self.machine), None);
        let mut rows = self.origin.clone();
        let mut machine = Machine::load(&rows).expect("the first rows load");
        for payloads in self.log.chunks(7) {
            let mut batch = machine::Batch::default();
            for payload in payloads {
                machine.apply_in(&mut batch, &rows, machine.applied_index() + 1, 1, payload).expect("readable");
            }
            rows.write(&machine.end(batch).0);
        }
        assert!(rows == self.rows, "a replay in batches gives the same rows");
    }
}

/// Returns the epoch of the children that an unfinished parent waits for. It differs from the parent's current epoch if the
/// parent was killed and retried.
fn joined_epoch(parent: &TaskRow) -> u32 {
    if parent.status() == Status::Waiting { parent.finished_epoch } else { parent.epoch }
}

fn expect_index(expected: &mut BTreeMap<Vec<u8>, ()>, meta: &row::MetaRow, id: TaskId, row: &TaskRow) {
    let (created, status) = (row.created_wall_us, row.status());
    let is_old = meta.machine_version < machine::GROUPS_VERSION || row.revision <= meta.groups_from;
    expected.insert(index::by_time(&row.tenant, created, id), ());
    expected.insert(index::by_type(&row.tenant, &row.task_type, created, id), ());
    if is_old || index::is_stored_status(status) {
        expected.insert(index::by_status(&row.tenant, status, created, id), ());
    }
    if let Ok(parent) = TaskId::from_slice(&row.parent_id) {
        expected.insert(index::by_parent(parent, row.submit_position, id), ());
    }
    if let Some(session) = row.session() {
        expected.insert(index::by_conversation(&row.tenant, session, created, id), ());
    }
    if is_old && status.held() {
        expected.insert(index::by_agent(&row.assigned_agent_id, id), ());
    } else if is_old && !row.ahead_agent_id.is_empty() {
        expected.insert(index::by_agent(&row.ahead_agent_id, id), ());
    }
    if status.ended() {
        expected.insert(index::by_end(row.completed_wall_us, id), ());
    }
}

/// Returns the command that ends a restored cluster's hold, and leaves its epochs and effects as they are.
pub fn release() -> Body {
    let (kind, value) = (codec::document::DocumentKind::Restore as i32, b"{}".to_vec());
    Body::PutDocument(codec::command::PutDocument { kind, value, ..Default::default() })
}

/// Returns a new cluster with the members m1 and m2, restored from the state of `old`.
pub fn seeded(old: &Cluster) -> Cluster {
    let member = |n: u64| BootstrapMember { node_id: format!("m{n}"), raft_id: 70 + n, address: format!("host:{n}") };
    let members = (1..=2).map(member).collect();
    let bootstrap = Bootstrap {
        cluster_id: 7,
        members,
        wall_us: old.wall_us + 5,
        seed: None,
        machine_version: machine::MACHINE_VERSION,
        disk_bytes: 0,
    };
    let mut rows = Rows(old.rows.0.clone());
    rows.write(&Machine::seed_rows(&old.rows, &bootstrap).expect("the rows load"));
    let machine = Machine::load(&rows).expect("the new rows load");
    Cluster {
        machine,
        origin: rows.clone(),
        rows,
        cluster_us: old.cluster_us,
        wall_us: old.wall_us + 5,
        sequence: 0,
        log: Vec::new(),
    }
}

pub fn id(number: u64) -> TaskId {
    let mut bytes = [0; 16];
    bytes[8..].copy_from_slice(&number.to_be_bytes());
    TaskId(bytes)
}

pub fn spec(id: TaskId) -> TaskSpec {
    TaskSpec { id: id.to_vec(), task_type: "work".into(), payload: b"{}".to_vec(), ..TaskSpec::default() }
}

pub fn submit(spec: TaskSpec) -> Body {
    Body::Submit(Submit { tenant: "default".into(), body_hash: spec.id.clone(), tasks: vec![spec], ..Submit::default() })
}

pub fn register(agent: &str, node: &str, slots: u64) -> Body {
    Body::RegisterAgent(RegisterAgent {
        agent_id: agent.into(),
        node_id: node.into(),
        resources: vec![Amount { name: "slots".into(), amount: slots }],
        prefetch: 1,
        labels: [row::JOURNAL_LABEL, row::STEPS_LABEL].map(|key| Label { key: key.into(), value: "true".into() }).into(),
        ..RegisterAgent::default()
    })
}
