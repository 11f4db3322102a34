apiVersion: v2
name: trimaran
description: An etcd v3-compatible store, replicated with Raft or backed by PostgreSQL
type: application
version: 0.10.0
appVersion: "0.10.0"
kubeVersion: ">=1.25.0-0"
