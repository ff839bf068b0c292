"""The parts of perf/neighbours, which measures small requests beside a heavy neighbour."""
