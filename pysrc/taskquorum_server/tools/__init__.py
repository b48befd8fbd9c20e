"""Tools for operators and developers: backups, certificates, a local cluster, the demo."""
