"""What perf/report measures, and how that becomes docs/performance.md.

A new section takes an entry in `parts.PARTS`, a function in `sections.SECTIONS`, and a sample result in `test_page`.
"""
