"""The counters of a frontend, and /metrics.

calls.py        calls by method: the metrics of go-grpc-prometheus
checks.py       results of the health pages
exposition.py   all metrics in Prometheus's format

Only `exposition.py` needs prometheus_client, and only when /metrics is requested.
"""
