"""Copies of keys that follow their source: in another cluster, or in the other API."""
