"""Reads a table of states and events from a module's docstring, so that a test can execute it."""

import re


def read_state_table(module, states):
    """Return the cells by member of the enumeration ``states`` and by event, without their rules' numbers."""
    lines = module.__doc__.splitlines()
    top, _, bottom = (number for number, line in enumerate(lines) if line.startswith("====="))
    columns = [slice(*match.span()) for match in re.finditer("=+", lines[top])]
    (_, *events), _, *rows = ([line[one].strip() for one in columns] for line in lines[top + 1 : bottom])
    return {
        (states[state], event): cell.split()[0]
        for state, *cells in rows
        for event, cell in zip(events, cells, strict=True)
    }
