"""Reading and writing etcd's database format, so that snapshots move between etcd and etcray.

etcd keeps everything in one bbolt file, a B+ tree of pages. `etcdctl snapshot save` copies that file.

    layout       the encoding of each kind of page
    writer       writes a whole file from sorted keys, in one pass
    reader       reads a file, validating every page
    compressed   decompresses gzip and zip snapshots for the reader
    buckets      what etcd stores in each bucket
    save         converts a member's tables to a file
    saving       runs `save` in a child process
    restore      converts a file to the tables of a new cluster
"""
