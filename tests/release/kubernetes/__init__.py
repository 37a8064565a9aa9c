"""Scenarios on a real kubelet."""
