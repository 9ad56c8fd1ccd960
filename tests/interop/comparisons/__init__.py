"""The same requests and commands give the same results as with Go etcd."""
