"""
The README's commands and the tests on other Pythons, systems and processors; ``make test-platforms``.

To add a platform, write a function that takes a `runner.Workspace`, and add a row to the table in `__main__`
and to the one in tests/README.md.
"""
