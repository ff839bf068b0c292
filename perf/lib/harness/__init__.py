"""How tests and benchmarks start processes, brokers, clusters, PostgreSQL and proxies.

| module | has |
|---|---|
| `children` | `Process` and `Child`, which start, stop, kill and freeze a program and keep its output; reserved ports |
| `broker` | `Broker`, and the settings for its addresses and its mesh |
| `postgres` | private servers for tests and for measurements, PgBouncer, and `query` |
| `relay` | a TCP proxy that delays, holds and cuts |
| `http_server` | the base of HTTP proxies and mocks |

It needs only Python's standard library.
"""
