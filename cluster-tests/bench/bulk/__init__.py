"""Compares the cost of KVdb's bulk commands with that of another KVdb binary and of PostgreSQL."""
