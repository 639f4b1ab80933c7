"""`etcray migrate`, from real etcd releases."""
