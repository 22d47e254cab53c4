"""The v2 API: keys and watches."""
