"""Decides on which Ray node an actor runs, and finds the node that has a data directory."""
