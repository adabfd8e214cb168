# HDFS and YARN. The NameNode and the ResourceManager run on the agent that the variable `manager` names.
- variables: {manager: m1}

- name: namenode
  constraints: hostname == ${{ var.manager }}
  command: |
    set -e
    [ -d data/name/current ] || hdfs namenode -format -nonInteractive
    exec hdfs namenode
  cpus: 0.5
  mem: 1GB
  named_ports: {rpc: 8020, http: 9870}
  volumes: [{name: data, path: data, size: 1GB}]
  env: &env
    PATH: /opt/hadoop/bin:/usr/bin:/bin
    JAVA_HOME: /usr
    HADOOP_HEAPSIZE_MAX: 512m
    HADOOP_CONF_DIR: &sandbox {template: "{{ sandbox }}"}
    HADOOP_LOG_DIR: *sandbox
    HADOOP_PID_DIR: *sandbox
  files: &files
    core-site.xml:
      template: |
        <configuration>
          <property name="fs.defaultFS" value="hdfs://0.namenode.{{ dns_domain }}"/>
          <property name="hadoop.tmp.dir" value="{{ sandbox }}/tmp"/>
        </configuration>
    hdfs-site.xml:
      template: |
        <configuration>
          <property name="dfs.namenode.name.dir" value="file://{{ sandbox }}/data/name"/>
          <property name="dfs.datanode.data.dir" value="file://{{ sandbox }}/data/blocks"/>
          <!-- Caprock's DNS has no reverse records. -->
          <property name="dfs.namenode.datanode.registration.ip-hostname-check" value="false"/>
        </configuration>
    yarn-site.xml:
      template: |
        <configuration>
          <property name="yarn.resourcemanager.hostname" value="0.resourcemanager.{{ dns_domain }}"/>
          <property name="yarn.nodemanager.hostname" value="{{ address }}"/>
          <property name="yarn.nodemanager.address" value="{{ address }}:8041"/>
          <property name="yarn.nodemanager.aux-services" value="mapreduce_shuffle"/>
          <property name="yarn.nodemanager.resource.cpu-vcores" value="{{ cpus * 1 }}"/>
          <property name="yarn.nodemanager.resource.memory-mb" value="{{ mem * 0.8 }}"/>
          <property name="yarn.nodemanager.vmem-check-enabled" value="false"/>
          <!-- By default, YARN stops using a disk that is 90 % full. The agent already watches it. -->
          <property name="yarn.nodemanager.disk-health-checker.max-disk-utilization-per-disk-percentage" value="100"/>
        </configuration>
    capacity-scheduler.xml: |
      <configuration>
        <property name="yarn.scheduler.capacity.root.queues" value="default"/>
        <property name="yarn.scheduler.capacity.root.default.capacity" value="100"/>
      </configuration>
    log4j.properties: |
      log4j.rootLogger=INFO,console
      log4j.appender.console=org.apache.log4j.ConsoleAppender
      log4j.appender.console.layout=org.apache.log4j.PatternLayout
      log4j.appender.console.layout.ConversionPattern=%d %p %c{1}: %m%n
  service:
    # It is ready when it has left safe mode.
    health:
      command: >
        curl -fs 'http://127.0.0.1:9870/jmx?qry=Hadoop:service=NameNode,name=NameNodeInfo' | grep -q '"Safemode" : ""'
      restart: false

- name: datanode
  # A NameNode with data stays in safe mode until the DataNodes have reported their blocks.
  after: namenode:started
  count: 3
  one_per_agent: true
  command: exec hdfs datanode
  cpus: 0.5
  mem: 1GB
  named_ports: {ipc: 9867, data: 9866, http: 9864}
  volumes: [{name: data, path: data, size: 2GB}]
  env: *env
  files: *files
  service: {health: {tcp: true}}

- name: resourcemanager
  constraints: hostname == ${{ var.manager }}
  command: exec yarn resourcemanager
  cpus: 0.5
  mem: 1GB
  named_ports: {client: 8032, scheduler: 8030, tracker: 8031, admin: 8033, http: 8088}
  env: *env
  files: *files
  service: {health: {tcp: true}, stop_first: true}

- name: nodemanager
  after: resourcemanager
  every_agent: true
  constraints: hostname != ${{ var.manager }}
  command: exec yarn nodemanager
  # YARN's containers are processes of this task, so they share these resources.
  cpus: 2
  mem: 4GB
  named_ports: {rpc: 8041, localizer: 8040, http: 8042, shuffle: 13562}
  # The NodeManager stops its containers itself, so that YARN does not count them as failed.
  stop_main_only: true
  env: *env
  files: *files
  service: {health: {tcp: true}}
