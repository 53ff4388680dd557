"""Prints the public names and parameters that a newer Python client lacks. Usage: names.py OLD_SRC NEW_SRC."""

import sys

import griffe

#: A default or a constant may get another spelling, such as a name instead of a number.
VALUES = (griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE, griffe.BreakageKind.PARAMETER_CHANGED_DEFAULT)

old, new = (griffe.load("quorate", search_paths=[it], try_relative_path=False, allow_inspection=False) for it in sys.argv[1:])
for change in griffe.find_breaking_changes(old, new):
    if change.kind not in VALUES:
        print(change.obj.path, change.kind.value, change.old_value)
