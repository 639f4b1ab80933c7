"""The structure of the source: sizes of files and functions, import layers and package docstrings."""
