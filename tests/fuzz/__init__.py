"""Coverage-guided fuzzing of the parsers that read outside input (docs/internals/fuzzing.md)."""
