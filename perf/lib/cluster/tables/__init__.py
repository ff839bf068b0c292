"""All rows, in the order in which they run."""

from . import cases, contention, events, jobs, mesh, trips

ROWS = [*jobs.ROWS, *contention.ROWS, *trips.ROWS, *mesh.ROWS, *cases.ROWS, *events.ROWS]
