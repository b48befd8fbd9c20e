"""Tasks that are submitted at due times."""
