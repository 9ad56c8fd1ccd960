"""The commands of the manual, and the examples, work as written."""
