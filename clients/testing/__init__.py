"""Servers, ports and proxies for the Python programs that test and measure the clients. It uses only the standard library.

The client's tests, the conformance suite, the replay test and the benchmarks import it with `clients` on `sys.path`.
"""
