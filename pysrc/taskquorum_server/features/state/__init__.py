"""Keys, leases, transactions and the watch."""
