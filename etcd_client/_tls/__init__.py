"""Verifies servers; see docs/adr/0026-checks-of-certificates.md."""
