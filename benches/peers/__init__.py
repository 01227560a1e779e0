"""The parts of compare.py: processes, the proxies' configurations, the loads, and the report."""
