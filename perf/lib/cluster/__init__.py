"""What perf/cluster measures. Each module in `tables` lists the rows of one table."""
