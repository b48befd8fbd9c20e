//! Reads negotiations, in which agents bid for a task: the record of one negotiation, and an agent's open invitations to bid.
//!
//! Bids stay secret while a bidding round is open. Until it closes, only the number of its bids is shown.

use codec::TaskId;
use codec::row::{self, BidRow, Cf, NegotiationRow, SharedKind, StateRead, TaskRow, ValueKind, index, key};

use super::json::{self, Object};
use super::task::requirements;
use super::{Result, get, indexed, limits, task_row, task_value};

/// Maximum number of invitations to bid in one response. Further invitations are sent after the agent has responded to these.
const CALLS_MAX: usize = 100;
/// Maximum size of a payload that is shown to bidders. For a larger payload they see only its size.
const PAYLOAD_BYTES_MAX: u64 = 64 << 10;

fn negotiation_row(rows: &dyn StateRead, id: TaskId, task: &TaskRow) -> Result<Option<NegotiationRow>> {
    let name = [key::tenant_scoped(&task.tenant, ""), id.to_vec()].concat();
    if let Some(row) = get(rows, Cf::Key, &key::shared(SharedKind::Negotiation, &name))? {
        return Ok(Some(row));
    }
    Ok(task_value(rows, id, ValueKind::Negotiation)?.map(|value| row::decode(&value)).transpose()?)
}

/// Returns a task's latest negotiation with the invited agents, their bids and the winner, or `None` if it had none.
pub fn negotiation(rows: &dyn StateRead, id: TaskId) -> Result<Option<Vec<u8>>> {
    let Some(task) = task_row(rows, id)? else { return Ok(None) };
    let Some(row) = negotiation_row(rows, id, &task)? else { return Ok(None) };
    let terms = row.terms.clone().unwrap_or_default();
    let open = row.ended_wall_us == 0 && row.awarded == 0 && !row.wants_offer;
    let (sealed, shown): (Vec<&BidRow>, Vec<&BidRow>) = row.bids.iter().partition(|bid| open && bid.round == row.round);
    let winner = (row.awarded as usize).checked_sub(1).and_then(|at| row.bids.get(at));
    let state = match (row.ended_wall_us > 0, row.awarded > 0, row.wants_offer) {
        (true, ..) => "ended",
        (_, true, _) => "awarded",
        (_, _, true) => "offer_wanted",
        _ => "bidding",
    };
    let mut out = Vec::new();
    let mut object = Object::new(&mut out);
    object.id("task_id", &id.0);
    object.text("state", state);
    object.text("about", terms.matter().name());
    object.text_or_null("subject", &row.subject);
    object.number("round", row.round.into());
    object.time("deadline", task.deadline_wall_us);
    json::array(object.value("offers"), &row.offers_wall_us, |out, at| json::time(out, *at));
    object.texts("called", row.called.iter().map(String::as_str));
    object.number("sealed_bids", sealed.len() as u64);
    json::array(object.value("bids"), shown, write_bid);
    object.text_or_null("awarded_to", winner.map_or("", |bid| &bid.agent_id));
    object.text_or_null("why", &row.why);
    object.text("otherwise", terms.unwanted().name());
    object.time("opened_at", row.opened_wall_us);
    object.time("ended_at", row.ended_wall_us);
    object.number("ran_ms", row.ran_ms);
    object.number("revision", row.revision);
    object.end();
    Ok(Some(out))
}

fn write_bid(out: &mut Vec<u8>, bid: &BidRow) {
    let mut object = Object::new(out);
    object.text("agent_id", &bid.agent_id);
    object.number("round", bid.round.into());
    if bid.refusal.is_empty() {
        let cost = format!("{}.{:09}", bid.cost, bid.cost_nanos);
        object.raw("cost", cost.trim_end_matches('0').trim_end_matches('.').as_bytes());
        object.number("start_ms", bid.start_ms);
        object.number("p90_ms", bid.p90_ms);
        object.decimal("trust", bid.trust_bp.into(), 4);
        object.text_or_null("forfeited", &bid.forfeited);
    } else {
        object.text("refuse", &bid.refusal);
    }
    object.end();
}

/// An invitation to bid as JSON, together with its task and bidding round.
type OpenCall = ((TaskId, u32), Vec<u8>);

/// Returns the agent's open invitations to bid on a task. If `tenant` is not empty, returns only those for that tenant's tasks.
pub(super) fn open_calls(rows: &dyn StateRead, agent_id: &str, tenant: &str) -> Result<Vec<OpenCall>> {
    let (mut calls, mut bytes) = (Vec::new(), 0);
    if agent_id.len() > 255 {
        return Ok(calls);
    }
    for id in indexed(rows, &index::by_call_prefix(agent_id), CALLS_MAX)? {
        let Some(task) = task_row(rows, id)?.filter(|task| tenant.is_empty() || task.tenant == tenant) else { continue };
        let Some(row) = negotiation_row(rows, id, &task)? else { continue };
        let mut call = Vec::new();
        write_call(&mut call, rows, id, &task, &row)?;
        bytes += call.len();
        calls.push(((id, row.round), call));
        if bytes > limits::INLINE_BYTES_MAX {
            break;
        }
    }
    Ok(calls)
}

fn write_call(out: &mut Vec<u8>, rows: &dyn StateRead, id: TaskId, task: &TaskRow, row: &NegotiationRow) -> Result<()> {
    let small = task.payload_bytes <= PAYLOAD_BYTES_MAX;
    let payload = if small { task.value(rows, id, ValueKind::Payload)? } else { None };
    let mut object = Object::new(out);
    object.id("task_id", &id.0);
    object.number("round", row.round.into());
    object.text("about", row.terms.clone().unwrap_or_default().matter().name());
    object.text_or_null("subject", &row.subject);
    object.text("task_type", &task.task_type);
    object.raw_or_null("task_data", payload.as_deref());
    object.number("task_bytes", task.payload_bytes);
    object.number("size_hint", task.size_hint);
    requirements(object.value("requirements"), task.requirements.as_ref());
    object.time("deadline", task.deadline_wall_us);
    object.end();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Rows, parsed, task_id};
    use super::*;
    use codec::row::Status;
    use serde_json::json;

    fn put(rows: &mut Rows, row: &NegotiationRow) {
        let task = TaskRow { payload_bytes: 2, ..rows.plain_task(1, Status::Ready) };
        rows.put_task(task_id(1), &task);
        rows.put_value(task_id(1), ValueKind::Payload, b"{}");
        let name = [key::tenant_scoped("default", ""), task_id(1).to_vec()].concat();
        rows.put(Cf::Key, key::shared(SharedKind::Negotiation, &name), row::encode(row));
    }

    fn shown(rows: &Rows) -> serde_json::Value {
        parsed(&negotiation(rows, task_id(1)).expect("read").expect("there"))
    }

    #[test]
    fn bids_are_sealed_while_their_round_is_open() {
        let mut rows = Rows::default();
        let bid = |round| BidRow { agent_id: "a".into(), round, cost: 4, trust_bp: 10_000, ..BidRow::default() };
        let open = NegotiationRow { round: 2, bids: vec![bid(1), bid(2)], called: vec!["a".into()], ..NegotiationRow::default() };
        put(&mut rows, &open);
        let object = shown(&rows);
        assert_eq!((&object["state"], &object["sealed_bids"]), (&json!("bidding"), &json!(1)));
        assert_eq!(object["bids"].as_array().expect("bids").len(), 1);
        put(&mut rows, &NegotiationRow { awarded: 2, ..open });
        let object = shown(&rows);
        assert_eq!((&object["state"], &object["awarded_to"]), (&json!("awarded"), &json!("a")));
        assert_eq!(object["bids"][1]["cost"], 4);
    }

    #[test]
    fn an_agent_finds_its_calls() {
        let mut rows = Rows::default();
        put(&mut rows, &NegotiationRow { round: 1, ..NegotiationRow::default() });
        assert_eq!(open_calls(&rows, "a", "").expect("read"), []);
        rows.put(Cf::Index, index::by_call("a", task_id(1)), Vec::new());
        assert_eq!(open_calls(&rows, "a", "other").expect("read"), []);
        let call = parsed(&open_calls(&rows, "a", "").expect("read")[0].1);
        assert_eq!((&call["round"], &call["task_data"]), (&json!(1), &json!({})));
    }
}
