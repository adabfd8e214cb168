import re
from collections import Counter

from example import Example, eventually, processes, running_example
from harness.machine import Machine

SERVICES = ["nodemanager", "resourcemanager", "datanode", "namenode"]
READ_COUNTS = """
    echo '<configuration/>' >core-site.xml
    java -cp "$(HADOOP_CONF_DIR=. /opt/hadoop/bin/hadoop classpath)" org.apache.hadoop.fs.FsShell \\
      -cat hdfs://0.namenode.jobs.caprock/words/counts/part-r-00000"""
# YARN does not count an attempt whose container has this status.
ABORTED = "exit status: -100"


def counts_in(output: str) -> dict[str, int]:
    return {word: int(count) for word, count in re.findall(r"^(\S+)\t(\d+)$", output, re.M)}


def pause_a_task(example: Example) -> bool:
    """Keeps the application from finishing. YARN kills the task with its application master."""
    for machine in example.site.servers:
        if tasks := processes(machine, r"^\S*java.real .*YarnChild"):
            machine.run(["kill", "-STOP", *tasks])
            return True
    return False


def application_master(example: Example) -> Machine:
    (machine,) = (it for it in example.site.servers if processes(it, "MRAppMaster"))
    return machine


def test_words_are_counted_through_a_failover_and_a_drain_and_survive_a_restart() -> None:
    with running_example("hadoop") as example:
        laptop = example.site.laptop
        expected = Counter(laptop.run("cat /usr/share/common-licenses/GPL-3").split())
        example.start()
        example.wait_for("a task of MapReduce", lambda: pause_a_task(example))
        victim = application_master(example)
        example.kill_leader()
        example.drain(victim, "--force-after=0s")

        assert counts_in(example.finish()) == expected
        assert [example.exits(it) for it in SERVICES] == [["drain"], [], ["drain"], []]
        assert ABORTED in laptop.run("caprock job logs resourcemanager")

        laptop.run(["caprock", "job", "cancel", *SERVICES])
        eventually(
            "Hadoop to stop",
            lambda: all(example.job(it)["state"] == "cancelled" for it in SERVICES),
        )
        example.reactivate(victim)
        example.start(example.blocks("sh")[-1].splitlines()[0])
        example.finish()
        assert counts_in(laptop.run(READ_COUNTS)) == expected
