"""The services of the v2 API: keys, and users."""
