"""Tests of the conversions of what earlier releases stored."""
