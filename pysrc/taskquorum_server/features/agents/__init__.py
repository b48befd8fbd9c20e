"""The agent endpoints: registration, assignments, reports and heartbeats."""
