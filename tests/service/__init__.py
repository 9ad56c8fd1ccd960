"""Tests of `EtcdService`, which runs a member on real files."""
