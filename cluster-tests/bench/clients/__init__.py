"""Compares the CPU time of KVdb's clients with that of release 0.9, of other clients and of bare HTTP requests."""
