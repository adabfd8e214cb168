# An etcd cluster. Its members find each other by their DNS names, before any of them is ready.
variables: {quota: 200000000}
---
name: etcd
count: 3
one_per_agent: true
command: exec etcd
mem: 512
# DNS names have no port, so these are fixed.
named_ports: {client: 2379, peer: 2380}
volumes: [{name: data, path: data, size: 1GB}]
env:
  ETCD_NAME: {template: "member-{{ index }}"}
  ETCD_DATA_DIR: data/etcd
  ETCD_QUOTA_BACKEND_BYTES: ${{ var.quota }}
  ETCD_LISTEN_CLIENT_URLS: {template: "http://{{ address }}:2379"}
  ETCD_LISTEN_PEER_URLS: {template: "http://{{ address }}:2380"}
  ETCD_ADVERTISE_CLIENT_URLS: {template: "http://{{ dns_name }}:2379"}
  ETCD_INITIAL_ADVERTISE_PEER_URLS: {template: "http://{{ dns_name }}:2380"}
  ETCD_INITIAL_CLUSTER:
    template: "member-0=http://0.etcd.{{ dns_domain }}:2380,\
               member-1=http://1.etcd.{{ dns_domain }}:2380,\
               member-2=http://2.etcd.{{ dns_domain }}:2380"
service:
  # The check fails without a quorum, which a restart would not bring back.
  health: {http: /health, port: client, interval: 1s, restart: false}
  min_healthy_time: 2s
