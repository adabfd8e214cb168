# Three Kafka nodes, each a broker and a KRaft controller.
name: kafka
count: 3
one_per_agent: true
spread: rack
command: |
  set -e
  java kafka.tools.StorageTool format --ignore-formatted --config server.properties --cluster-id "$CLUSTER_ID"
  exec java kafka.Kafka server.properties
cpus: 1
mem: 2GB
named_ports: {client: 9092, controller: 9093}
volumes: [{name: data, path: data, size: 2GB}]
env:
  # `kafka-storage.sh random-uuid` prints an ID for a new cluster.
  CLUSTER_ID: q7Zk1mT0RbeXw4cVn2LhYg
  CLASSPATH: /opt/kafka/libs/*
  # The other half of the memory is for the page cache.
  JDK_JAVA_OPTIONS: {template: "-Xmx{{ mem * 0.5 }}m -Dlog4j2.level=INFO"}
# A broker transfers the leadership of its partitions before it exits.
stop_grace: 2m
files:
  server.properties:
    template: |
      process.roles=broker,controller
      node.id={{ index }}
      broker.rack={{ attribute.rack }}
      controller.quorum.voters=0@0.kafka.{{ dns_domain }}:9093,1@1.kafka.{{ dns_domain }}:9093,2@2.kafka.{{ dns_domain }}:9093
      controller.listener.names=CONTROLLER
      listeners=PLAINTEXT://:9092,CONTROLLER://:9093
      advertised.listeners=PLAINTEXT://{{ dns_name }}:9092,CONTROLLER://{{ dns_name }}:9093
      log.dirs={{ sandbox }}/data/logs
      default.replication.factor=3
      min.insync.replicas=2
service:
  # The port is closed while there is no quorum or a log is recovered. A restart would not help.
  health: {tcp: true, port: client, restart: false}
  # Replicas need this time to catch up before an update stops the next broker.
  min_healthy_time: 30s
