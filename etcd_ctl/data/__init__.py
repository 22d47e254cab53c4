"""The commands on keys, leases and locks."""
