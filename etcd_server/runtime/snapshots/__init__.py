"""Copies of the state, made beside the main loop: for other members and for clients."""
