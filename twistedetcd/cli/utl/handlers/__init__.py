"""
The handlers of the commands, which check the arguments, call the operation and word its result.

They are grouped by what they import, because `twistedetcd.cli.utl.commands` imports only the one that runs.
"""
