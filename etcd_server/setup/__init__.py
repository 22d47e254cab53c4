"""The commands `setup`, `join` and `renew`, which prepare the host of a packaged member (decision 44)."""
