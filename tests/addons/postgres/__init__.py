"""The PostgreSQL port, with the real psql and psycopg, and with raw messages for what no client sends.

`serving` puts a gateway in front of a store and real query workers. `Probe.java` and `probe.go` check JDBC
and the Go drivers of Grafana; they need Maven or Go, and run in `.ci/long`.
"""
