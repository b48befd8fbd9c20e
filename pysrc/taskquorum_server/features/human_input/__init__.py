"""Questions to people, signals and negotiations."""
