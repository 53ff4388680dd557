"""The client's version. The heartbeat process runs this file, too."""

#: A test compares the version with `pyproject.toml`. Package metadata is slow to load, and missing in bundled programs.
USER_AGENT = "quorate-python/0.6.0"
