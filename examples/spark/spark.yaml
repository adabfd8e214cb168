# Spark's standalone cluster: one master, and a worker on every agent.
- name: spark-master
  command: exec /opt/spark/bin/spark-class org.apache.spark.deploy.master.Master --host "$CAPROCK_DNS_NAME"
  cpus: 0.5
  mem: 1GB
  named_ports: {rpc: 7077, http: 8080}
  env:
    SPARK_HOME: /opt/spark
    SPARK_LOCAL_IP: {template: "{{ address }}"}
    SPARK_DAEMON_MEMORY: {template: "{{ mem * 0.6 }}m"}
    SPARK_MASTER_OPTS: -Dspark.master.rest.enabled=false
  # Moves the master when its machine dies. With stop_first alone, it would wait for that machine.
  lost_after: 1m
  service:
    health: {http: /json/, port: http}
    # Workers must not register with a master that is about to stop.
    stop_first: true

- name: spark-worker
  after: spark-master
  every_agent: true
  command: >
    exec /opt/spark/bin/spark-class org.apache.spark.deploy.worker.Worker --work-dir work
    "spark://0.spark-master.$CAPROCK_DNS_DOMAIN:7077"
  # Executors are processes of this task, so they share these resources.
  cpus: 1
  mem: 3GB
  named_ports: {rpc: auto, http: auto}
  port_variables: {SPARK_WORKER_PORT: rpc, SPARK_WORKER_WEBUI_PORT: http}
  env:
    SPARK_HOME: /opt/spark
    SPARK_LOCAL_IP: {template: "{{ address }}"}
    SPARK_DAEMON_MEMORY: 256m
    SPARK_WORKER_CORES: {template: "{{ cpus * 1 }}"}
    SPARK_WORKER_MEMORY: {template: "{{ mem * 0.6 }}m"}
  # The worker stops its executors itself.
  stop_main_only: true
  service:
    health: {http: /json/, port: http}
