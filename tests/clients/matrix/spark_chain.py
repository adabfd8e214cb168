"""Runs one Spark job in each round of tests/matrix.

A job is always running, so the loss of the executor shows as a lost or repeated task.
"""

import itertools
import os
import sys

import pyspark

# Without the optimizing compiler, a JVM needs less CPU time to start.
QUICK_START = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"

settings = {
    "spark.master": "mesos://" + os.environ["MASTERS"],
    "spark.app.name": "spark",
    "spark.cores.max": "1",
    "spark.driver.host": "127.0.0.1",
    "spark.driver.extraJavaOptions": QUICK_START,
    "spark.executor.extraJavaOptions": QUICK_START,
    "spark.executorEnv.SPARK_LOCAL_IP": "127.0.0.1",
    "spark.mesos.executor.home": os.path.dirname(pyspark.__file__),
    "spark.ui.enabled": "false",
    "spark.ui.showConsoleProgress": "false",
}
if "SECRET" in os.environ:
    settings["spark.mesos.principal"] = os.environ["PRINCIPAL"]
    settings["spark.mesos.secret"] = os.environ["SECRET"]
os.environ["PYSPARK_PYTHON"] = sys.executable
with pyspark.SparkContext(conf=pyspark.SparkConf().setAll(settings.items())) as context:
    for number in itertools.count():
        command = f"{os.environ['TASK']} {number}"
        assert context.parallelize([command], 1).map(os.system).collect() == [0]
        print(f"mark-{number}")
