"""A job of Apache Spark whose executors are tasks of the cluster.

    spark_job.py MASTERS DIR

Writes DIR/PARTITION for each partition that has begun, and prints the sum of all squares.
"""

import os
import sys
import time

import pyspark

PARTITIONS, NUMBERS = 24, 240_000


def squares(partition, numbers, folder):
    open(os.path.join(folder, str(partition)), "w").close()
    # The job has to last for longer than an election.
    time.sleep(0.5)
    yield sum(number * number for number in numbers)


if __name__ == "__main__":
    masters, folder = sys.argv[1:]
    settings = {
        "spark.master": "mesos://" + masters,
        "spark.app.name": "squares",
        "spark.cores.max": "2",
        "spark.driver.host": "127.0.0.1",
        "spark.executor.memory": "512m",
        "spark.executorEnv.JAVA_HOME": os.environ["JAVA_HOME"],
        "spark.mesos.executor.home": os.path.dirname(pyspark.__file__),
        "spark.pyspark.python": sys.executable,
        "spark.ui.enabled": "false",
    }
    conf = pyspark.SparkConf().setAll(settings.items())
    with pyspark.SparkContext(conf=conf) as context:
        numbers = context.parallelize(range(NUMBERS), PARTITIONS)
        parts = numbers.mapPartitionsWithIndex(lambda p, ns: squares(p, ns, folder))
        print("the sum is", parts.sum(), flush=True)
