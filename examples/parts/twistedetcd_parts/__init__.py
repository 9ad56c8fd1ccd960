"""Example plugins that show how to write, test and package a plugin for twistedetcd."""
