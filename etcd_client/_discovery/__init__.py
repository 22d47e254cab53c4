"""What all readers of registered services share. Pure."""
