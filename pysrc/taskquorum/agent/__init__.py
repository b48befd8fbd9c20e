"""The agent package, which runs task functions."""
