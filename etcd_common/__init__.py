"""What the server, the agent, the client library and the command line share. It imports none of them.

It is no public interface. The client's wheel includes it, but not click, h2 and PyYAML, so the library uses
only the modules that need none of them.
"""
