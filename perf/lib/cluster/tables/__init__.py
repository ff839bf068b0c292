"""All rows, in the order in which they run."""

from . import calls, cases, contention, events, jobs, mesh, trips

ROWS = [*jobs.ROWS, *contention.ROWS, *trips.ROWS, *mesh.ROWS, *calls.ROWS, *cases.ROWS, *events.ROWS]
