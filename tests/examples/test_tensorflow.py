import re

from example import running_example


def test_training_survives_a_failover_and_resumes_after_a_drain() -> None:
    with running_example("tensorflow") as example:
        example.start()
        example.wait_for("a checkpoint", (example.site.shared / "train/checkpoint").exists)
        victim = example.machine_of("train", 1)
        example.kill_leader()
        example.drain(victim, "--force-after=0s")
        output = example.finish()

        example.check_promised_output(output)
        (step,) = re.findall(r"starting at step (\d+)", output)
        assert 0 < int(step) < 60
        assert example.exits("train") == ["completed", "completed", "drain", "gang"]
