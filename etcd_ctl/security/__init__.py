"""The commands on users, roles, certificates and the audit log."""
