"""
The table of retrying loops: a failure that lasts a month must cost no more than one that lasts a minute.

Each test is a row.  It makes one loop fail, passes it to `tests.retries.case.RetryMixin.assert_bounded`, and
then lets it recover.  A new loop needs a new row.
"""
