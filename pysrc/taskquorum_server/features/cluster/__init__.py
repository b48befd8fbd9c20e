"""The cluster, its members and this process."""
