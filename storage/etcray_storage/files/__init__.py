"""File handling that the whole product shares.

`atomic` replaces files, `locks` excludes other processes, and `syncing` makes files and directories durable.
`disk_space` measures free space, and `file_errors` classifies I/O errors. `data_directory` is a member's
directory, with its identity and lock. `urls` tells URLs from paths, and `object_store` gives access to S3,
GCS and Azure. `engine` wraps DuckDB, with the settings and workarounds that all database files rely on.
"""
