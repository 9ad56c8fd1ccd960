"""
Measure every figure of ``docs/performance.md`` and ``benchmarks/RESULTS.md``: ``make figures``.

`steps` lists what is measured, and `groups` gives the separate benchmarks the rows of the main one.
`conditions` says what a run needs, and what must stay the same until it ends. `tables` formats the results,
and `pages` puts them into the manual and the README.
"""
