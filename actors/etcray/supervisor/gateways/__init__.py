"""Keeps a gateway on each machine that needs one."""
