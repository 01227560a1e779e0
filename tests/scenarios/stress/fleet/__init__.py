"""The parts of scale.py: an HTTP client, a cluster of processes, and the scenarios."""
