"""Asks a private copy of a web server what visitors would get (docs/adr/0056-rehearsal.md)."""
