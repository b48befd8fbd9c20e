"""A Locust load test against three real nodes. Run it with `make loadtest`."""
