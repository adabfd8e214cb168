import json
import re

from example import LIMIT_SECONDS, Example, eventually, running_example

TOPIC = ["--bootstrap-server", "kafka.jobs.caprock:9092", "--topic", "numbers"]


def tool(name: str, *arguments: str) -> list[str]:
    java = ["java", "-Xmx128m", "-cp", "/opt/kafka/libs/*"]
    return [*java, f"org.apache.kafka.tools.{name}", *TOPIC, *arguments]


class Producer:
    """Writes consecutive numbers from the laptop, and reports the fate of each."""

    def __init__(self, example: Example) -> None:
        self._laptop = example.site.laptop
        self._log = example.site.directory / "producer.log"
        settings = ["retries=1000000", "enable.idempotence=true", "delivery.timeout.ms=600000"]
        self._laptop.run("cat >producer.properties", stdin="\n".join(settings))
        flags = ["--throughput", "10", "--repeating-keys", "30"]
        command = tool("VerifiableProducer", *flags, "--command-config", "producer.properties")
        record_id = ["sh", "-c", 'echo $$ >producer.pid; exec "$@"', "sh"]
        self._process = self._laptop.start([*record_id, *command], self._log)

    def numbers(self, outcome: str) -> list[int]:
        reports = re.findall(r"^\{.*\}$", self._log.read_text(), re.M)
        kind = f"producer_send_{outcome}"
        return [int(it["value"]) for it in map(json.loads, reports) if it["name"] == kind]

    def wait_for_writes(self) -> None:
        goal = len(self.numbers("success")) + 50
        eventually("acknowledged records", lambda: len(self.numbers("success")) >= goal)

    def stop(self) -> None:
        self._laptop.run('kill "$(cat producer.pid)"')
        self._process.wait(LIMIT_SECONDS)


def test_no_record_is_lost_in_a_failover_and_a_drain() -> None:
    with running_example("kafka") as example:

        def run(name: str, *arguments: str) -> str:
            return example.site.laptop.run(tool(name, *arguments), seconds=LIMIT_SECONDS)

        def has_all_replicas() -> bool:
            return len(re.findall(r"Isr: \d,\d,\d", run("TopicCommand", "--describe"))) == 3

        example.start()
        example.finish()
        run("TopicCommand", "--create", "--partitions", "3")
        producer = Producer(example)
        producer.wait_for_writes()
        victim = example.machine_of("kafka", 1)
        example.kill_leader()
        example.drain(victim)
        producer.wait_for_writes()
        example.reactivate(victim)
        eventually("the broker to be ready", lambda: example.job("kafka")["rollout"]["ready"] == 3)
        eventually("the broker to catch up", has_all_replicas)
        producer.stop()

        acknowledged = producer.numbers("success")
        assert producer.numbers("error") == []
        limits = ["--max-messages", str(len(acknowledged)), "--timeout-ms", "300000"]
        stored = run("consumer.ConsoleConsumer", "--from-beginning", *limits)
        assert sorted(map(int, re.findall(r"^\d+$", stored, re.M))) == sorted(acknowledged)
        assert example.exits("kafka") == ["drain"]
