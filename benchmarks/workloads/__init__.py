"""The measurements. Each module defines one or more groups of rows and the functions that run them."""
