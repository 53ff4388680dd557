"""The client's version. The heartbeat process runs this file, too."""

#: A test compares the version with `pyproject.toml`. Package metadata is slow to load, and missing in bundled programs.
VERSION = "0.8.0"
USER_AGENT = f"quorate-python/{VERSION}"
