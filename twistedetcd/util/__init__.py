"""Small utilities that know nothing of etcd's semantics."""
