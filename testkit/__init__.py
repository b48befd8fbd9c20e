"""What tests, benches and trust suites share: real clusters on this machine, and what stands beside or between their nodes."""
