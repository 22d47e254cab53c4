"""Decides which writes a host applies, and keeps those out that wait or are stopped."""
