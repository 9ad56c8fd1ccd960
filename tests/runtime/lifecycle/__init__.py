"""The threads, ports and child processes of a running member."""
