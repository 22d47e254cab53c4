"""What every agent of a group runs: it chooses the version of each pass, and publishes its records."""
