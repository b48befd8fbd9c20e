"""Endpoints for questions to people, signals and negotiations."""
