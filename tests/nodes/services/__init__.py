"""Tests for service calls."""
