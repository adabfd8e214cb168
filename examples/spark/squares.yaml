# An application. This task is its driver.
name: squares
after: spark-worker
command: >
  exec /opt/spark/bin/spark-submit --master "spark://0.spark-master.$CAPROCK_DNS_DOMAIN:7077"
  --conf spark.driver.host="$SPARK_LOCAL_IP" --conf spark.ui.port="$PORT_HTTP" squares.py
cpus: 0.5
mem: 1536MB
named_ports: {http: auto}
env:
  SPARK_HOME: /opt/spark
  SPARK_LOCAL_IP: {template: "{{ address }}"}
files:
  squares.py: |
    import time
    from pyspark import SparkContext

    def square(number):
        time.sleep(5)  # This stands for real work.
        return "odd" if number % 2 else "even", number * number

    sums = SparkContext().parallelize(range(30), 30).map(square).reduceByKey(int.__add__, 2)
    print("the sums are", sorted(sums.collect()))
