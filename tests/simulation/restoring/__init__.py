"""Automatic restores after a total loss: `runtime/joining/restoring`."""
