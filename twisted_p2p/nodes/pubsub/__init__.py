"""Subscriptions: independent consumers of broadcasts, each with its own bounded queue."""
