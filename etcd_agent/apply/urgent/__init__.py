"""Keys that programs keep up to date: they wait for nothing, and no rollback takes them back."""
