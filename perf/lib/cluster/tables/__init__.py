"""All rows, in the order in which they run."""

from . import contention, mesh, trips

ROWS = [*contention.ROWS, *trips.ROWS, *mesh.ROWS]
