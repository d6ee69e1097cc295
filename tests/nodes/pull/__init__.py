"""Tests of the component that pulls data from peers."""
