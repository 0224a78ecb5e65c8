apiVersion: v2
name: coreslot
description: A Redis-compatible cluster or group that forms, repairs, scales and upgrades itself
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.27.0-0"
