"""Tests for folder sharing."""
