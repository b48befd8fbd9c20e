"""Measures how soon small fleets of unequal agents finish their jobs, relative to a plain shared queue."""
