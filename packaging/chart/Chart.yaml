apiVersion: v2
name: quorate
description: A cluster of Quorate for clients of etcd
kubeVersion: ">=1.27.0-0"
# 'cargo xtask dist' puts the versions in.
version: 0.0.0
appVersion: "0.0.0"
