"""Tests for the operating system abstractions."""
