"""Routes for registering and managing agents, receiving assignments and reporting results."""

from __future__ import annotations

from typing import Final

from taskquorum.common.protocol import AGENT_STATUSES, BATCH_BODY_BYTES_MAX, BODY_BYTES_MAX
from taskquorum_server.auth.permissions import OPERATES, READS, WORKS, own_tenant
from taskquorum_server.features.agents import answers, handlers, heartbeats, registration, report, schema, stream_schema, versions
from taskquorum_server.features.agents.polls import Polls
from taskquorum_server.features.agents.stream import AgentStreams
from taskquorum_server.features.tasks.answers import TaskState
from taskquorum_server.http import query
from taskquorum_server.http.call import Call
from taskquorum_server.http.field_types import EmptyBody
from taskquorum_server.http.route_table import LOCAL, PAGE, queries, route
from taskquorum_server.http.routing import Lines

REPORT_BYTES_MAX: Final = 2 * BATCH_BODY_BYTES_MAX
"""Size limit for the body of an agent's report. It is larger than any report that the SDK sends, so that a single oversized
result is rejected on its own instead of failing the whole request.
"""


def _poll(call: Call, polls: Polls) -> None:
    polls.handle(call)


def _stream(call: Call, streams: AgentStreams) -> None:
    streams.handle(call)


ROUTES: Final = (
    route(
        "register_agent", "POST", "/agents", registration.register, "Register an agent", "agents",
        {201: stream_schema.Registered, 200: stream_schema.Registered}, body=schema.AgentRegister, body_required=True,
        permission=WORKS,
    ),
    route(
        "list_versions", "GET", "/versions", versions.listing, "Count the unfinished tasks of each agent version", "agents",
        {200: versions.Versions}, query=queries(query.TENANT, query.CONSISTENCY), permission=READS,
    ),
    route(
        "list_agents", "GET", "/agents", handlers.listing, "List agents, ordered by id", "agents", {200: answers.AgentList},
        query=queries(
            query.choice("status", AGENT_STATUSES), query.text("node_id", 255), query.LABEL,
            *PAGE,
        ), permission=READS,
    ),
    route(
        "get_agent", "GET", "/agents/{id}", handlers.get, "Get an agent",
        "agents", {200: answers.AgentLearned}, query=LOCAL, permission=own_tenant("read", "work"),
    ),
    route(
        "remove_agent", "DELETE", "/agents/{id}", handlers.leave, "Unregister an agent; its tasks return to the queue",
        "agents", {200: answers.AgentState}, permission=own_tenant("work", "operate"),
    ),
    route(
        "stream_assignments", "POST", "/agents/{id}/stream", _stream,
        "Stream an agent's assignments, commands and calls for bids",
        "agents", {200: Lines(stream_schema.StreamLine)}, body=stream_schema.StreamBody, body_required=True, permission=WORKS,
    ),
    route(
        "report_work", "POST", "/agents/{id}/report", report.report, "Report starts, progress, results and bids", "agents",
        {200: stream_schema.ReportAnswer}, body=stream_schema.ReportBody, body_required=True,
        body_bytes_max=REPORT_BYTES_MAX, permission=WORKS,
    ),
    route(
        "poll_assignments", "POST", "/agents/{id}/poll", _poll,
        "Send a heartbeat, results and progress, and receive assignments", "agents",
        {200: answers.PollAnswer}, body=schema.PollBody, body_required=True, body_bytes_max=BATCH_BODY_BYTES_MAX,
        permission=WORKS,
    ),
    route(
        "send_heartbeat", "POST", "/agents/{id}/heartbeat", heartbeats.heartbeat, "Renew an agent's lease", "agents",
        {200: answers.HeartbeatAnswer}, body=schema.HeartbeatBody, body_required=True, permission=WORKS,
    ),
    route(
        "confirm_stopped", "POST", "/agents/{id}/stopped", handlers.stopped, "Confirm that revoked attempts have stopped",
        "agents", {200: answers.StoppedAnswer}, body=schema.StoppedBody, body_required=True, permission=WORKS,
    ),
    route(
        "drain_agent", "POST", "/agents/{id}/drain", handlers.drain, "Drain an agent so that it gets no new tasks", "agents",
        {200: answers.AgentState}, body=schema.AgentDrainBody, permission=own_tenant("work", "operate"),
    ),
    route(
        "reset_agent", "POST", "/agents/{id}/reset", handlers.reset, "Reset the scheduler's estimates for an agent", "agents",
        {200: answers.AgentReset}, body=EmptyBody, permission=OPERATES,
    ),
    route(
        "resume_agent", "DELETE", "/agents/{id}/drain", handlers.resume, "Stop draining an agent",
        "agents", {200: answers.AgentState}, permission=own_tenant("work", "operate"),
    ),
    route(
        "start_task", "POST", "/tasks/{id}/start", handlers.start, "Confirm that an attempt has started", "agents",
        {200: TaskState}, body=schema.StartBody, body_required=True, permission=WORKS,
    ),
    route(
        "report_progress", "POST", "/tasks/{id}/progress", handlers.progress, "Report progress, a checkpoint and log lines",
        "agents", {200: TaskState}, body=schema.ProgressBody, body_required=True, body_bytes_max=2 * BODY_BYTES_MAX,
        permission=WORKS,
    ),
    route(
        "complete_task", "POST", "/tasks/{id}/complete", handlers.complete, "Complete a task with its result", "agents",
        {200: TaskState}, body=schema.CompleteBody, body_required=True, body_bytes_max=3 * BODY_BYTES_MAX,
        permission=WORKS,
    ),
    route(
        "fail_task", "POST", "/tasks/{id}/fail", handlers.fail, "Report that an attempt failed", "agents",
        {200: TaskState}, body=schema.FailBody, body_required=True, permission=WORKS,
    ),
)  # fmt: skip
