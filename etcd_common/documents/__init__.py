"""The mapping between an application's file and keys, for `apply`, `export` and the plugin `files`."""
