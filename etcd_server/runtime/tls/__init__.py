"""The files of TLS: loading, reloading and generating them."""
