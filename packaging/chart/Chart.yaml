apiVersion: v2
name: quorate
description: A Quorate cluster that serves the APIs of etcd, Event Store, Colonies and balsa
kubeVersion: ">=1.27.0-0"
# 'cargo xtask dist' fills in the versions.
version: 0.0.0
appVersion: "0.0.0"
