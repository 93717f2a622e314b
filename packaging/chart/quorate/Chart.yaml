apiVersion: v2
name: quorate
description: A distributed, reliable key-value store that is a drop-in etcd
type: application
version: 0.12.0
appVersion: 0.12.0
kubeVersion: ">=1.25.0-0"
