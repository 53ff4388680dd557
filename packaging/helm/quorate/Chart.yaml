apiVersion: v2
name: quorate
description: A durable job queue in one binary, replicated with Raft
type: application
version: 0.8.0
appVersion: 0.8.0
