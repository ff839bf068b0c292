"""What the facade cannot do, and why: the tests of the listener that fail against it, alone or as a child.

They still run. One that passes fails the run, and so does a name that is no test. Names are as in kafka_modes.py.
"""

GAPS = {}

REASONS = {test: reason for reason, tests in GAPS.items() for test in tests}
