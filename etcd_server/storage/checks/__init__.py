"""The search for damage: in the files of a stopped member, and in those of a running one."""
