"""Translates the state machine's rejection texts into the messages that clients see. Edit the messages in this file freely.

Do not reword the texts in `rust/machine`. The state machine stores the outcomes of each node's commands, including these texts,
so nodes of different releases would get different state hashes. A rejection that was added in machine version 12 or later stores
a code and its arguments instead of a text.
"""

import re
from collections.abc import Sequence
from itertools import takewhile

# Maps the code of each `codec::Reason` to its message, which refers to the arguments as `{0}`, `{1}` and so on.
REASONS: dict[str, str] = {
    "preview_outdated": (
        "nothing was changed, because the request would no longer do what its preview showed. Get a new preview and check it."
    ),
    "tenant_signals": (
        "the signal was not queued, because the tenant's checkpoints and queued signals would exceed its max_bytes of {0}. "
        "Raise that limit, or send the signal when the task waits for it."
    ),
    "write_of_ended_attempt": (
        "the key was not written, because this attempt of the task {0} has ended. Let the function wait for its writes. Start a "
        "thread or asyncio task that must outlive it in a new contextvars.Context."
    ),
    "stale_write": (
        "the key {0!r} was not written, because the key {1!r} has changed since the task or its ancestor read it. End the "
        "attempt with any failure, and the cluster resolves the conflict."
    ),
    "overtaken_write": (
        "the key {0!r} was not written, because another branch of the task has written it since this code read it. "
        "Let each branch hold an asyncio.Lock from its own read to its write, or update the key with client.transaction."
    ),
    "map_size": "a map has at most {0} tasks, and each of its pages 1 to {1} of them. Check size, first and tasks.",
    "map_page_out_of_order": "the pages of a map must be sent in order and with the same size. The next one starts at {0}.",
    "map_results_deleted": (
        "the failed children cannot be retried alone, because retention has deleted the results of others. "
        "`taskquorum retry ID --from-step {0}` runs them all again."
    ),
    "cleanup_has_run": (
        "the task cannot be resumed, because the step {0!r} ran after its cancellation and may have undone earlier ones. Run "
        "`taskquorum retry {1} --from-step N` with the first step that was undone, or else with that step."
    ),
    "fork_needs_step": (
        "from_step is missing. Give the number of a step, as `taskquorum steps ID` shows it. Only a task with reuse that has "
        "done nothing but compute can be forked without one."
    ),
    "graph_not_alone": "an awaited graph needs a request of its own, with one parent that has a join.",
    "no_graph_to_continue": "the step has no earlier graph that could continue.",
    "session_busy": "the session's turn {0} is unfinished. Wait for it or cancel it, and then send the request again.",
    "session_in_use": (
        "the state cannot be changed and items cannot be removed while the turn {0} runs. Wait for it, or only append."
    ),
    "too_many_held": "at most 100 items and 256 KiB can be appended while the turn {0} runs. Send the rest when it has ended.",
    "session_deleting": "the session is being deleted. Send the request again when it is gone.",
    "unknown_session": "the session was not found. Check the name and the tenant. A session is created by a turn or an update.",
    "turn_superseded": (
        "the turn {0} cannot be retried, because its session has a newer turn or update. Submit a new one, or fork it."
    ),
    "turn_returned": (
        "the turn {0} cannot be retried, because its function has already returned. Submit a new turn, or fork this one."
    ),
    "two_turns": "a transaction can submit only one turn for each session. Submit the others separately.",
    "turn_field": "a turn of a session cannot have {0}. Remove the field, and let the turn await the other tasks.",
    "scheduled_turn": "a schedule's task cannot name a session. Schedule a task that submits the turn with a client.",
    "policy_in_transaction": "when_busy cannot be '{0}' in a transaction. Use 'queue' or 'reject', or submit the turn by itself.",
    "no_session": "the task is not a turn, so its result cannot change a session. Remove the field.",
    "automatic_parent": (
        "the budget {0} was created from the 'each' of another budget, so it cannot be a parent. Write it with limits of its "
        "own first."
    ),
}

_FROM_A_STEP = "`taskquorum retry ID --from-step N` runs it again from one of its steps, and `taskquorum fork` does so in a copy"
_WHILE_QUEUED = "`taskquorum reschedule ID` puts it back into the queue, and `taskquorum cancel ID` stops it"
_WHILE_WAITING = "`taskquorum reschedule ID --priority N` changes its priority, and `taskquorum cancel ID` stops it"
# For each status of a task, a hint about the CLI commands that work in that status.
COMMANDS: dict[str, str] = {
    **dict.fromkeys(("ready", "delayed", "assigned", "running"), _WHILE_QUEUED),
    **dict.fromkeys(("blocked", "waiting"), _WHILE_WAITING),
    **dict.fromkeys(("failed", "parked"), "`taskquorum retry ID` runs it again"),
    "completed": f"{_FROM_A_STEP}. Submit a task without steps again, with a new id and key",
    "cancelled": f"`taskquorum retry ID` resumes it. {_FROM_A_STEP}",
    "input_required": f"`taskquorum input ID FILE` answers it, {_WHILE_WAITING}",
    "cancelling": "`taskquorum cancel ID --kill` stops it at once",
    "skipped": "`taskquorum retry GRAPH_ID` runs the unfinished tasks of its graph again. Submit a task outside a graph again",
}

# Maps each stored text to its message. `{}` in a stored text stands for a value. A message refers to those values as `{0}`,
# `{1}` and so on, and to the name of the rejected field as `{field}`.
MESSAGES: dict[str, str] = {
    # Budgets, quotas, claims and conflicts
    "the budget {} has {} {} left, {} are needed": (
        "budget {0} has {1} {2} left, but {3} are needed. Raise the budget's limit or lower the estimate."
    ),
    "a budget has 1 to {} units": "the field 'limits' of a budget must have between 1 and {0} units, such as tokens",
    "each unit once, with 1 to {} bytes and at most {}": (
        "each unit in the field 'limits' must appear only once, with a name of 1 to {0} bytes and a limit of at most {1}"
    ),
    "a budget stays a part of what it was created in: delete it, and create it anew": (
        "the parent of a budget cannot be changed. Pass its current parent, or create a budget with another name."
    ),
    "there is no budget {}": "budget {0} was not found. Check the name, or create the budget first.",
    "budgets nest at most {} deep": "budgets can be nested at most {0} levels deep. Choose a parent closer to the top.",
    "the budget does not exist": "the budget was not found. Check its name and tenant.",
    "the budget {} is a part of it: delete that first": (
        "the budget cannot be deleted because it is the parent of budget {0}. Delete that budget first."
    ),
    "its members would hold what the others wait for in the budget": (
        "gang tasks cannot use a budget, because they could deadlock while waiting for it. Remove either gang or budget."
    ),
    "the budget {} counts {}: say how many the task may cost": (
        "budget {0} limits {1}, but the task has no estimate for that unit. Add {1} to cost_estimate."
    ),
    "the budget asks nothing": "the budget has no open question to answer. Read the budget to see its current state.",
    "this question is answered: the budget asks another by now": (
        "this question was already answered, and the budget has asked a new one. Read the budget and answer the new question."
    ),
    "the budget {} counts no {}": "budget {0} has no unit named {1}. Use one of the units in its limits.",
    "at most {} patterns": "{field} must have at most {0} patterns",
    "a pattern has 1 to {} bytes": "each pattern in {field} must be 1 to {0} bytes long",
    "{} would stand for resources of every kind: begin with a name, as in doc:*": (
        "the pattern {0} would match every kind of resource. Start it with a name, as in doc:*"
    ),
    "at most {} nested tasks can have a max_cost: leave it out for this child": (
        "at most {0} nested tasks can have a max_cost. Leave it out for this child."
    ),
    "at most {}": "{field} exceeds the limit of {0}. Use a smaller value or fewer items.",
    "the quota does not exist": "the quota was not found. Check its name and tenant.",
    "a task names at most {}": "a task can name at most {0} quotas. Remove some from the list.",
    "there is no quota {}": "quota {0} was not found. Check the name, or create the quota first.",
    "at most {} keys": "{field} must have at most {0} keys",
    "a key has at most {} bytes": "a key must be at most {0} bytes long",
    "there is no conflict {}": "conflict {0} was not found. Check the id; a conflict is deleted together with its tasks.",
    "the conflict {} is settled: {}": (
        "conflict {0} is already resolved and cannot be decided again (reason: {1}). Read the conflict to see the outcome."
    ),
    "none of the conflict's parties": "the field 'winner' must be the id of one of the tasks in the conflict",
    "the task does not wait for a resource": (
        "the task is no longer waiting for a resource. Read the conflict again to see its current state."
    ),
    "more than {} tasks stand in its way": (
        "the task conflicts with more than {0} other tasks, which is too many to preempt at once. Cancel some, or wait for "
        "them to finish."
    ),
    "the task would end with the attempt at {}, which it is a part of": (
        "the task cannot win the conflict, because it was created by task {0}, and preempting that task would cancel both. "
        "Choose the other task as the winner."
    ),
    "must have 1 to {} bytes": "{field} must be 1 to {0} bytes long",
    "must be at least 1": "{field} must be at least 1",
    "must be from 1 to {}": "{field} must be between 1 and {0}",
    "more than concurrency.max: it could never start": (
        "gang.size is larger than concurrency.max, so the gang could never start. Lower the size or raise the limit."
    ),
    # Agents, questions, signals and negotiations
    "another process works as agent {}: its lease must run out, or it must leave, before the id is free": (
        "another process is already registered as agent {0}. Use a different id, or stop that process and wait for its lease "
        "to expire."
    ),
    "the agent is lost or has left: it must register again": (
        "the agent has lost its lease or has left the cluster. It must register again first."
    ),
    "no agent {}": "agent {0} was not found. Check the id, or register the agent first.",
    "must have 32 hexadecimal digits": "{field} must be 32 hexadecimal digits",
    "a resource is named twice": "the field 'resources' contains the same name twice. List each resource once.",
    "at most {} bytes": "{field} must be at most {0} bytes long",
    "a question needs a prompt, or a signal to wait for": "a question must have a prompt or the name of a signal to wait for",
    "{} has 1 to {} bytes": "{0} must be 1 to {1} bytes long",
    "children that the attempt has added would be cancelled with it": (
        "the task cannot be suspended after expand(), because its new children would be cancelled. Use call() or gather() "
        "instead."
    ),
    "a clone asks nothing: the attempt that it doubles does": (
        "this attempt is a speculative copy of a slow task, and only the original attempt can ask a question. Stop this attempt."
    ),
    "a task gets at most {} answers": "the task has reached the limit of {0} answers. Continue the work in a new task.",
    "the task waits for no input: it is {}": (
        "the task is not waiting for input; its status is {0}. Read the task to see whether it was already answered."
    ),
    "the task asks something else by now": (
        "the task has moved on to a different question. Read the task again and answer its current question."
    ),
    "the task takes no signals, because it is {}": (
        "the task cannot receive signals because it has finished (status: {0}). Check the task id."
    ),
    "the task's queue holds at most {}: send it again when the task has taken some": (
        "the task's signal queue is full (the limit is {0}). Send the signal again after the task has received some."
    ),
    "the agent has registered again": (
        "the agent has registered again, so this agent_epoch is out of date. Use the epoch of the latest registration."
    ),
    "no negotiation over {} goes on": (
        "task {0} has no open negotiation. Read the task to see whether it has already been assigned."
    ),
    "the task is awarded": (
        "the task has already been awarded to an agent, so it is too late to offer another deadline. Wait for the task, or "
        "cancel it and submit it again."
    ),
    "there are at most {} rounds": (
        "the negotiation has reached the limit of {0} rounds. Wait for the best bid to be awarded, or cancel the task."
    ),
    "must be in the future": "{field} must be in the future",
    # Blobs
    "must be 64 hexadecimal digits in lower case": "{field} must be 64 lowercase hexadecimal digits",
    "the tenant has no blob {}": (
        "blob {0} was not found. Check the hash and tenant; unreferenced blobs are deleted automatically."
    ),
    "{} stored values refer to the blob; it can be deleted once none does": (
        "the blob cannot be deleted because {0} stored values refer to it. Delete those values first."
    ),
    "a blob has at most {} bytes": "a blob must be at most {0} bytes. Split the value into smaller parts.",
    "the blob with this SHA-256 has {} bytes": (
        "a blob with this SHA-256 already exists with a different size, {0} bytes. Check the hash and size of the upload."
    ),
    "the tenant's blobs have {} bytes, and its max_blob_bytes is {}": (
        "the upload would exceed the tenant's max_blob_bytes of {1}; {0} bytes are in use. Delete unused blobs or raise the "
        "limit."
    ),
    "the blob was deleted": "the blob was deleted during the upload. Upload it again.",
    "{} has the only copy of {} blobs: wait until another node has fetched them": (
        "node {0} cannot be removed yet because it has the only copy of {1} blobs. Wait until another node has fetched them."
    ),
    "the tenant has no blob {}: upload it first": (
        "the value refers to blob {0}, which this tenant has not stored. Upload the blob first."
    ),
    # Members, documents and shares
    "says what was done": "the field 'action' must not be empty",
    "there is no {} {}": "{0} {1} was not found. Check the name.",
    "no such kind of document": (
        "the request names an unknown kind of stored object, such as a template or schedule. Check that all nodes run the same "
        "release."
    ),
    "the weights make {} together, not {}": "the weights must add up to {1}, got {0}",
    "no node {}": "node {0} is not a member of the cluster. Check the name with `taskquorum cluster status`.",
    "{} is the cluster's last voter": "node {0} is the cluster's last voter. Add another voter before removing or demoting it.",
    "without {} the cluster would have {} voters, and the leader does not hear {}": (
        "without node {0} the cluster would lose its quorum: {1} voters would remain, and the leader cannot reach {2}. Restart "
        "or replace the unreachable nodes first."
    ),
    "a cluster has at most {} members with the role {}": (
        "the cluster already has the maximum of {0} members with the role {1}. Remove one, or choose another role."
    ),
    "must be voter, learner or observer": "role must be voter, learner or observer",
    "a node that is no member yet needs an address": "address is required when adding a new node. Pass it as host:port.",
    "{} is being removed: wait until it is gone": "node {0} is being removed. Wait for the removal to finish, then add it again.",
    "{} is {}: remove it, and add it again with an empty directory": (
        "node {0} has the role {1}, and a node cannot change to or from observer. Remove it, then add it again with an empty "
        "data directory."
    ),
    "{} takes another node's place: wait until it has": (
        "the role of node {0} cannot be changed while it is replacing another node. Wait for the replacement to finish."
    ),
    "{} is alive: stop it, or remove it, before another takes its place": (
        "node {0} cannot be replaced because it is still running. Stop it first, or remove it instead."
    ),
    "{} is or was another member's": "Raft id {0} is or was used by another member. Start the node with an empty data directory.",
    "{} waits for nobody": (
        "the cluster is not expecting a new node named {0}. Run `taskquorum cluster add` or `taskquorum cluster replace` first."
    ),
    "{} waits for something else by now": (
        "the leader skipped an automatic membership change, because node {0} has changed since it was planned. No action is "
        "needed."
    ),
    "{} is no learner at rest, or {} no voter": (
        "the roles cannot be swapped: {0} must be an active learner and {1} must be an active voter. Check both with "
        "`taskquorum cluster status`."
    ),
    "must be host:port": "{field} must have the form host:port",
    "this due time is not the schedule's next one": (
        "the schedule has changed or has already fired for this time. No action is needed."
    ),
    "there are {} documents": (
        "the cluster has reached its limit of {0} templates, schedules and other documents. Delete some that are no longer "
        "needed."
    ),
    "the cluster has reached its limit of {} {}s: delete one first": (
        "the cluster has reached its limit of {0} {1}s. Delete one first."
    ),
    "the cluster has no room for more than {} {} (the setting limits.{})": (
        "the cluster has reached its limit of {0} {1}. Retry later, or ask the operator to raise limits.{2}."
    ),
    "the cluster has no room for more than {} {}": (
        "the cluster has reached its limit of {0} {1}. Remove some that are no longer needed, or retry later."
    ),
    "the tenant {} may have {} and would have {}: free some, or ask the operator to raise shares.{}": (
        "tenant {0} is limited to {1}, and this request would bring it to {2}. Reduce the tenant's usage, or ask the operator "
        "to raise the setting shares.{3}."
    ),
    "the tenant has {} blobs": "the tenant has reached its limit of {0} blobs. Delete unused blobs first.",
    "at most {} tasks may be live": (
        "the cluster has reached its limit of {0} live tasks. Retry after some have finished, or raise limits.live_tasks."
    ),
    "at most {} agents may be registered": (
        "the cluster has reached its limit of {0} registered agents. Raise limits.agents, or wait for old agents to be deleted."
    ),
    "{} locks are held": "the cluster has reached its limit of {0} held locks. Release some, or retry later.",
    "{} signals of the last day are kept": (
        "the cluster has reached its limit of {0} signal names per day. Reuse an existing name, or retry later."
    ),
    "there are {} leases": "the cluster has reached its limit of {0} leases. Revoke some that are no longer needed.",
    "there are {} budgets": "the cluster has reached its limit of {0} budgets. Delete some that are no longer needed.",
    "there are {} quotas": "the cluster has reached its limit of {0} quotas. Delete some that are no longer needed.",
    "there are {} blobs": "the cluster has reached its limit of {0} blobs. Delete some that are no longer needed.",
    # All commands
    "a task id has 16 bytes": "the task id must be a UUID (16 bytes)",
    "no task {}": "task {0} was not found. Check the id; finished tasks are deleted after the retention period.",
    (
        "the patterns in reads and writes would have to be compared with too many others: give them different "
        "beginnings before the first *, or split the request"
    ): (
        "checking the patterns in 'reads' and 'writes' for conflicts would take too long, because too many other patterns "
        "start the same way. Give them different prefixes before the first *, or split the request."
    ),
    (
        "the tasks and values that this request reads and writes would take more than {} MiB of memory: split it into "
        "smaller requests"
    ): (
        "the request would need more than {0} MiB of memory for the tasks and values that it reads and writes. Split it into "
        "smaller requests."
    ),
    "too many large requests arrived at the same moment: retry this one": (
        "too many large requests arrived at the same time. Retry this request."
    ),
    "the idempotency key was used with another body": (
        "the idempotency key was already used for a different request. Send the same request again, or use a new key."
    ),
    "more than {} outcomes are unresolved": "this node has more than {0} writes in progress. Retry shortly.",
    "{} sessions are open": "the cluster has reached its limit of {0} node sessions. Remove nodes that are no longer in use.",
    # Keys, leases, locks and transactions
    "must have 1 to {} bytes and no control characters": (
        "{field} must be 1 to {0} bytes long and must not contain control characters"
    ),
    "the key does not exist": "the key was not found. Check its name, or create it first.",
    "the {} does not exist": "the {0} was not found. Check its name, or create it first.",
    "the {} exists": (
        "the {0} already exists, but the request requires that it does not. Use another name, or remove the condition."
    ),
    "the {} has another revision": (
        "the {0} has changed since the revision in the request. Read it again and retry with its current revision."
    ),
    "the lease has ended": "the lease has expired, was revoked or never existed. Create a new lease.",
    "a key has 1 to {} bytes": "a key must be 1 to {0} bytes long",
    "a key holds no NUL character": "a key must not contain a NUL character",
    "must be from {} to {}": "{field} must be between {0} and {1}",
    "a lease with this id has ended, and its keys are being deleted": (
        "a lease with this id has just ended and its keys are still being deleted. Retry shortly, or use another id."
    ),
    "there is a lease with this id and another ttl_ms": (
        "a lease with this id already exists with a different ttl_ms. Use the same ttl_ms or another id."
    ),
    "a lock has an owner": "a lock request must name an owner",
    "only a task's lock can be kept: give task_id and epoch, and leave out ttl_ms": (
        "'keep' is allowed only on a lock that a task owns. Pass 'task_id' and 'epoch', and omit 'ttl_ms'."
    ),
    "the owner waits for it in the other mode": (
        "this owner is already waiting for the lock in the other mode (shared or exclusive). Use that mode, or stop waiting "
        "first."
    ),
    "must be from -10 to 10": "{field} must be between -10 and 10",
    "several share the lock under this token: name the owner": (
        "several owners share the lock under this token. Set the field 'owner' to select one."
    ),
    "the lock is not held under this token any more": (
        "the lock is no longer held with this token; it has expired or was released or taken over. Acquire it again."
    ),
    "the owner holds it in the other mode: release it first": (
        "this owner already holds the lock in the other mode (shared or exclusive). Release it first."
    ),
    "{} share this lock": "the lock already has the maximum of {0} shared holders. Retry after some have released it.",
    "somebody else has the lock": "the lock is held by another owner. Retry later, or allow more time to wait for it.",
    "{} wait for this lock": "the lock already has the maximum of {0} waiters. Retry later.",
    "the owners would wait for each other for ever: release what you hold, then ask again": (
        "waiting for this lock would cause a deadlock. Release the locks that you hold, then try again."
    ),
    "a transaction reads at most {} bytes of values": (
        "the transaction reads more than {0} bytes of values. Read fewer keys, or read large values outside the transaction."
    ),
    "an operation has the transaction's own idempotency key": (
        "an operation uses the same idempotency key as its transaction. Give the operation a different key, or none."
    ),
    "a key has changed since it was read": (
        "the task cannot be completed because a key in read_revisions has changed. Read the key again and retry."
    ),
    "a transaction does not wait": (
        "a transaction cannot wait for a lock. Remove wait_ms, or acquire the lock before the transaction."
    ),
    "an operation of a kind unknown to this release": (
        "the transaction has an operation that this release does not support. Remove it, or upgrade all nodes."
    ),
    "not JSON, or nested too deep": "the condition's value is not valid JSON or is nested too deeply. Use a simpler JSON value.",
    "there is no such field": (
        "the condition names a field that its key, task, lock or budget does not have. Check the field's spelling."
    ),
    "only integers and texts have an order": "a less-than or greater-than condition must compare with an integer or a string",
    "a condition on something unknown to this release": (
        "the condition tests something that this release does not support. Test a key, task, lock or budget."
    ),
    "a value of more than {} bytes is compared by its revision": (
        "the key's value is larger than {0} bytes and cannot be compared. Compare its revision instead."
    ),
    # Steps
    "each call has one step": (
        "each awaited child task in the request must come with exactly one step record. Send as many step records as child tasks."
    ),
    "an awaited child has no dependencies: await what it needs, and give it that as data": (
        "an awaited child task cannot have dependencies. Await those tasks first, and pass their results as its data."
    ),
    "calls nest at most {} deep: call in a loop instead": (
        "awaited child tasks can be nested at most {0} levels deep. Use a loop instead of recursion."
    ),
    "at most {} units, each up to {}": (
        "{field} must have at most {0} units, each with a name of at most 255 bytes and an amount of at most {1}"
    ),
    "each unit is named once": "{field} contains the same unit twice. List each unit once.",
    "an attempt has at most {} calls under way": (
        "the attempt already has the maximum of {0} concurrent steps with a quota or budget. Wait for some to finish."
    ),
    "the id {} is taken": "a task with the id {0} already exists. Use a different id.",
    "a task that plans a graph cannot be forked: submit the graph again": (
        "this task cannot be forked, because its job is to generate the tasks of a graph. Submit the graph again instead."
    ),
    "retention has deleted the task {}, whose result the fork needs: submit both again": (
        "the fork needs the result of task {0}, which was deleted after the retention period. Submit both tasks again."
    ),
    "the result of step {} is composed of a graph's results, which a fork cannot copy: fork from that step, or retry the task": (
        "the fork would have to copy the result of step {0}, but that result comes from a graph and cannot be copied. Start the "
        "fork at step {0} or earlier so that the step runs again, or retry the task."
    ),
    "a record with the status asked needs a question": 'a step record with the status "asked" must include a question',
    "a task has at most {} open questions and signal waits: await some before you ask more": (
        "the task already has the maximum of {0} open questions and signal waits. Await some before asking more."
    ),
    "the task has no open question {}: it was answered or withdrawn, so read the task again": (
        "question {0} is not open; it has already been answered or withdrawn. Read the task again to see its open questions."
    ),
    "at most {} keys of {} bytes": "{field} must have at most {0} keys, each at most {1} bytes long",
    "a task keeps at most {} steps and {} MiB of them: {}": (
        "the task has reached its limit of {0} steps or {1} MiB of step data. Save a checkpoint with forget_steps, or move "
        "part of the work to a child task."
    ),
    "at most {} bytes are allowed, got {}": "{field} must be at most {0} bytes long, got {1}",
    "there is no kind of entry with the number {}": (
        "the step record has the kind {0}, which this server does not know. Check that the SDK is not newer than the server."
    ),
    "an agent that records steps registers with the label {}=true": (
        "the agent cannot record steps. Register it with the label {0}=true."
    ),
    "a clone has no steps: the attempt that it doubles does": (
        "this attempt is a speculative copy of a slow task, and only the original attempt can record steps. Stop this attempt."
    ),
    "the steps of this generation are forgotten": (
        "the request refers to steps that have since been deleted by a checkpoint or a retry. Reload the task's steps and send "
        "their current 'generation'."
    ),
    "the agent {} cannot write journal entries: register it with the label {}=true": (
        "agent {0} cannot write journal entries. Register it with the label {1}=true."
    ),
    "no agent records this status": "an agent cannot record a step with this status. Use a status such as completed or failed.",
    "steps or children are under way: await them first": (
        "the task's steps cannot be deleted while steps or child tasks are still running. Await them first."
    ),
    "the steps cannot be forgotten while a question is open: await or cancel it first": (
        "the task's steps cannot be deleted while a question is open. Await or cancel the question first."
    ),
    "the task has no step with the number {}: list its steps for their current numbers": (
        "the task has no step number {0}. List its steps to see their current numbers."
    ),
    # Tasks and graphs
    "this attempt does not hold the task any more": (
        "this attempt no longer holds the task, which has ended, been cancelled or been reassigned. Stop working on this attempt."
    ),
    "the task is {}": "the request is not allowed while the task's status is {0}.",
    "the result of this task is to be a graph": (
        "the task's result is not a graph. This task was submitted to generate a graph, so return a graph definition from it."
    ),
    "the task is another tenant's": "the task belongs to a different tenant. Request the lock as the task's own tenant.",
    "the deadline is in {} ms; it would take {} ms from now at the earliest": (
        "the task cannot meet its deadline, which is in {0} ms, because it needs at least {1} ms. Set a later deadline."
    ),
    "a plan completes a task": (
        "the request adds a planned graph but does not complete the task that planned it. Send the graph as that task's result."
    ),
    "no parent waits for a plan of this task": (
        "the graph that this task generated was not added, because its parent task is no longer waiting for it. Check whether "
        "the parent has finished or been cancelled."
    ),
    "1 to {} tasks": "{field} must contain between 1 and {0} tasks",
    "an added task is a child of the task, and no parent": (
        "a task that is added by a running task always becomes its child. Remove the fields 'join' and 'parent_task_id'."
    ),
    "a task has at most {} children, this one has {}": (
        "the request would exceed the limit of {0} children per task; this task already has {1}. Split the work between "
        "several parents."
    ),
    "a quorum is from 1 to {}": "the join policy must be all, any, or a quorum with a count between 1 and {0}",
    "tasks nest at most {} deep": (
        "added tasks can be nested at most {0} levels deep. Add these tasks closer to the top of the graph."
    ),
    (
        "{} children would each inherit {} bytes of labels, and the limit for {} is {} bytes: give the children labels "
        "of their own, or the parent shorter ones"
    ): (
        "{0} children would each inherit {1} bytes of labels, but the limit for {2} is {3} bytes. Give the children their own "
        "labels, or shorten the parent's."
    ),
    "one retry reads at most {} tasks and steps: submit what is missing anew": (
        "the graph is too large to retry, because it has more than {0} tasks and steps. Submit the unfinished tasks again "
        "instead."
    ),
    "its task {} is still ending: retry in a moment": (
        "the graph cannot be retried yet because its task {0} is still stopping. Retry in a moment."
    ),
    "retention has forgotten {} of the {} tasks of the graph {}: submit it again": (
        "graph {2} cannot be retried because {0} of its {1} tasks were deleted after the retention period. Submit it again."
    ),
    "retention has forgotten {}, whose result the task {} needs: submit it again": (
        "task {1} needs the result of task {0}, which was deleted after the retention period. Submit the graph again."
    ),
    "the dependency {} of {} is {}: retry that first": (
        "task {1} cannot be retried because its dependency {0} has the status {2}. If it has failed, run `taskquorum retry {0}` "
        "first. Otherwise, submit both tasks again."
    ),
    "the task cannot be rescheduled, because it is being cancelled": (
        "the task cannot be rescheduled because it is being cancelled. Submit a new task instead."
    ),
    "the task is {}: cancel it before you retry it from a step, or fork it": (
        "the task cannot be retried from a step while its status is {0}. Run `taskquorum cancel ID` first, or use "
        "`taskquorum fork` instead."
    ),
    "the task's result is an input of a task that has not ended: wait for that task, or fork this one": (
        "the task cannot be retried from a step because an unfinished task depends on its result. Wait for that task, or fork "
        "this one."
    ),
    "a graph does not run itself: retry the task that is to get the data": (
        "task_data cannot be set when retrying a whole graph. Retry the individual task that should receive the data."
    ),
    "the task has no budget": "the task has no budget, so there are no limits to change. Remove budget from the request.",
    "its parent {} awaited it: retry that": (
        "the task was awaited by its parent {0} and cannot be retried on its own. Once the parent has finished, run "
        "`taskquorum retry {0}`. `taskquorum fork ID --from-step N` runs a copy of the task."
    ),
    "retention has forgotten its graph {}: submit it again": (
        "the task cannot be retried because its graph {0} was deleted after the retention period. Submit the graph again."
    ),
    "its parent {} has ended": "the task cannot be retried because its parent {0} has ended. Submit the task again instead.",
    "its parent {} is being cancelled": (
        "the task cannot be retried because its parent {0} is being cancelled. Wait for that to finish, then retry the parent."
    ),
    "its parent {} has begun anew without it": (
        "the task cannot be retried because it was added by an earlier attempt of its parent {0}, and the parent no "
        "longer waits for that attempt's children. Submit the task again instead."
    ),
    "a graph that has ended is not opened again: submit it again": "a graph that has ended cannot be retried. Submit it again.",
    "its dependency {} is {}: retry that first": (
        "the task cannot be retried because its dependency {0} has the status {1}. Run `taskquorum retry {0}` first."
    ),
    "no task": "the request must contain at least one task",
    "a child cannot wait for its parent": "a child task cannot depend on its own parent. Remove that dependency.",
    "{} has not ended and is no child of the same task: both might wait for ever": (
        "a new child task cannot depend on task {0}, which is unfinished and has a different parent, because they could "
        "deadlock. Wait for that task to finish before adding the child."
    ),
    "the dependencies form a cycle": "the dependencies form a cycle. Remove one of the dependencies in the cycle.",
    "the id {} is taken by another body": (
        "task {0} already exists and was submitted with a different body. Use a different id, or send the original request."
    ),
    "the tenant has {} live tasks and may have {}": (
        "the request would exceed the tenant's limit of {1} live tasks; it has {0} now. Retry after some have finished, or "
        "raise max_live."
    ),
    "the tenant's live tasks have {} bytes of task_data and may have {}": (
        "the request would exceed the tenant's limit of {1} bytes of task_data; live tasks use {0}. Retry after some have "
        "finished, or raise max_bytes."
    ),
    "the tenant stores {} bytes and may store {}": (
        "the request would exceed the tenant's limit of {1} bytes; its keys, its sessions and the data and steps of its live "
        "tasks use {0}. Retry after some tasks have finished, delete keys or sessions, or raise max_bytes."
    ),
    "the tenant's steps exceed twice {} bytes": (
        "the steps, checkpoints and queued signals of the tenant's live tasks exceed twice its limit of {0} bytes. Raise "
        "max_bytes, and retry the task."
    ),
    "the tenant's keys may have {} bytes": (
        "the tenant's keys would exceed its limit of {0} bytes. Delete keys, or raise max_bytes."
    ),
    "the live task {} cannot be deleted": (
        "task {0} cannot be deleted, because it has not finished. Cancel it first with POST /api/v1/tasks/{0}/cancel."
    ),
    "a child of {} cannot be deleted": "the task is a part of task {0}, and cannot be deleted alone. Delete that task.",
    "the needed task {} cannot be deleted": (
        "task {0} cannot be deleted while an unfinished task needs its result. Cancel that task, or wait for it."
    ),
    "at most {} tasks": "the request must contain at most {0} tasks",
    "several tasks need a parent with a join": (
        "several tasks can be submitted together only as a graph. Make the first task the parent of the others, and give it a "
        "'join' policy."
    ),
    "a DAG has at least one task": "a graph must contain at least one task",
    "the parent of a DAG has no dependencies": "a graph cannot have dependencies of its own. Put them on its tasks instead.",
    "the id {} is there twice": "the id {0} appears twice in the request. Give each task a different id.",
    "every other task of a DAG names the first as its parent": (
        "the graph is malformed. Make its first task the parent of all the others, and set 'join' only on that first task."
    ),
    "belongs to the tasks of the graph": "{field} cannot be set on a whole graph. Set it on the individual tasks.",
    "its members would hold what the others wait for: leave out reads, writes, budget and quotas": (
        "a task in a gang cannot set 'reads', 'writes', 'budget' or 'quotas', because the gang could deadlock. Remove those "
        "fields, or remove 'gang'."
    ),
}

# Maximum length of a rejection text that is translated. A text can contain a long name from the request, which would make
# matching it slow, so longer texts are returned unchanged.
_TEXT_MAX = 2_000


def _specificity(stored: str) -> tuple[bool, int]:
    return not stored.startswith("{}"), len(stored.replace("{}", ""))


# The most specific pattern comes first, so that "at most {} bytes" wins over "at most {}".
_PATTERNS = [
    (re.compile("(.*?)".join(map(re.escape, stored.split("{}"))), re.DOTALL), MESSAGES[stored])
    for stored in sorted(MESSAGES, key=_specificity, reverse=True)
]


def _field_name(pointer: str | None) -> str:
    """Returns the part of a JSON pointer after its last array index: `/tasks/3/gang/size` becomes `gang.size`."""
    names = list(takewhile(lambda name: name and not name.isdigit(), reversed((pointer or "").split("/"))))
    return ".".join(reversed(names)) or "the value"


def plain(detail: str, field: str | None = None) -> str:
    """Returns the message for a rejection by the state machine.

    Args:
        detail: The text that the state machine stored. It is returned unchanged if it has no entry in `MESSAGES`.
        field: The JSON pointer of the rejected field, if there is one.
    """
    if len(detail) <= _TEXT_MAX:
        for pattern, message in _PATTERNS:
            if found := pattern.fullmatch(detail):
                return message.format(*found.groups(), field=_field_name(field))
    return detail


def of_reason(code: str, arguments: Sequence[str], field: str | None = None) -> str:
    """Returns the message for a rejection that the state machine has stored as a code and its arguments."""
    if code not in REASONS:
        return f"the request was rejected: {' '.join([code, *arguments])}"
    return REASONS[code].format(*arguments, field=_field_name(field))
