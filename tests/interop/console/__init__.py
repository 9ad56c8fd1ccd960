"""The web console, and other web pages, in Chromium and Firefox."""
