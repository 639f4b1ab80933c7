"""Keeps the wanted number of history copies, one of them active."""
