"""Helpers shared by tests, benchmarks and fault suites: local clusters, proxies, mock servers and test agents."""
