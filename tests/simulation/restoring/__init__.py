"""Automatic restores after a total loss: `startup/restoring`."""
