"""Locks, elections, barriers, queues and transactions, made of the calls of a client."""
