apiVersion: v2
name: raftgate
description: A clustered HTTP gateway, with a controller for Gateway API
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.30.0-0"
