from example import processes, running_example
from harness.machine import Machine


def test_training_on_two_machines_survives_a_failover_and_a_drain() -> None:
    with running_example("torchrun") as example:
        servers = example.site.servers
        for machine in servers:
            machine.run("ln -s /opt/pytorch/bin/torchrun /usr/local/bin")

        def pause_a_rank() -> Machine | None:
            """The training is short, but cannot finish without this rank."""
            for machine in servers:
                if launchers := processes(machine, "bin/torchrun .*--node-rank 1"):
                    machine.run(["kill", "-STOP", *launchers])
                    return machine
            return None

        example.start()
        victim = example.wait_for("rank 1", pause_a_rank)
        example.kill_leader()
        example.drain(victim, "--force-after=0s")

        example.check_promised_output(example.finish())
        assert example.exits("train") == ["completed", "completed", "drain", "gang"]
