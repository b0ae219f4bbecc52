"""A workload derived from TPC-C, for the app in `deploy/examples/wholesale` and for PostgreSQL."""
