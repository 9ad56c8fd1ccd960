"""Moving from Go etcd and back, and clusters that have both."""
