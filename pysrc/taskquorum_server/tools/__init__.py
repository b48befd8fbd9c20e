"""Tools for operators and developers: backups, certificates, a local cluster and the demo."""
