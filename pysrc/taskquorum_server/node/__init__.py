"""The only interface to the native node: typed commands in, outcomes out."""
