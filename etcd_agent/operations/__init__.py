"""The work behind the commands. It reads no command line and prints nothing."""
