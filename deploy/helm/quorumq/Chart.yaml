apiVersion: v2
name: quorumq
description: A durable task queue, replicated with Raft
type: application
version: 0.2.0
appVersion: 0.2.0
# StatefulSets support minReadySeconds since 1.25.
kubeVersion: ">=1.25.0-0"
