"""The SQL statements on the tables of state.db, and the limit for the work of a read."""
