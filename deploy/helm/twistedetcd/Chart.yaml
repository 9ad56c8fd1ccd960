apiVersion: v2
name: twistedetcd
description: A self-managing cluster of twistedetcd, an etcd v3.6-compatible server
type: application
version: 0.19.0
appVersion: 0.19.0
