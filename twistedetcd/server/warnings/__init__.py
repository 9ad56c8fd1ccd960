"""The sources of ``warning_list`` that belong to no other component."""
