# Copies a text to HDFS, counts its words with MapReduce, and prints the counts.
name: words
after: [namenode, datanode, nodemanager]
command: exec java -Xmx256m -cp "$(hadoop classpath)" Words.java /usr/share/common-licenses/GPL-3
cpus: 0.5
mem: 1GB
env:
  PATH: /opt/hadoop/bin:/usr/bin:/bin
  JAVA_HOME: /usr
  HADOOP_CONF_DIR: {template: "{{ sandbox }}"}
files:
  core-site.xml:
    template: |
      <configuration>
        <property name="fs.defaultFS" value="hdfs://0.namenode.{{ dns_domain }}"/>
      </configuration>
  # With as many replicas as DataNodes, a write fails when one of them stops.
  hdfs-site.xml: |
    <configuration>
      <property name="dfs.replication" value="2"/>
    </configuration>
  yarn-site.xml:
    template: |
      <configuration>
        <property name="yarn.resourcemanager.hostname" value="0.resourcemanager.{{ dns_domain }}"/>
      </configuration>
  mapred-site.xml: |
    <configuration>
      <property name="mapreduce.framework.name" value="yarn"/>
      <property name="mapreduce.application.classpath" value="/opt/hadoop/share/hadoop/mapreduce/*"/>
    </configuration>
  Words.java: |
    import org.apache.hadoop.fs.*;
    import org.apache.hadoop.io.*;
    import org.apache.hadoop.mapreduce.Job;
    import org.apache.hadoop.mapreduce.lib.input.FileInputFormat;
    import org.apache.hadoop.mapreduce.lib.map.TokenCounterMapper;
    import org.apache.hadoop.mapreduce.lib.output.FileOutputFormat;
    import org.apache.hadoop.mapreduce.lib.reduce.IntSumReducer;

    class Words {
      public static void main(String[] arguments) throws Exception {
        Job job = Job.getInstance();
        FileSystem hdfs = FileSystem.get(job.getConfiguration());
        Path text = new Path("/words/text"), counts = new Path("/words/counts");
        hdfs.delete(counts, true);
        hdfs.copyFromLocalFile(new Path(arguments[0]), text);
        job.setMapperClass(TokenCounterMapper.class);
        job.setReducerClass(IntSumReducer.class);
        job.setOutputKeyClass(Text.class);
        job.setOutputValueClass(IntWritable.class);
        FileInputFormat.addInputPath(job, text);
        FileOutputFormat.setOutputPath(job, counts);
        if (!job.waitForCompletion(false)) throw new Exception(job.getStatus().getFailureInfo());
        hdfs.open(new Path(counts, "part-r-00000")).transferTo(System.out);
      }
    }
