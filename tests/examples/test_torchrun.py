from example import processes, running_example
from harness.machine import Machine


def test_training_on_two_machines_survives_a_failover_and_a_drain() -> None:
    with running_example("torchrun") as example:
        servers = example.site.servers
        # The job fetches its script from 127.0.0.1, so every agent needs the README's web server.
        web_server, commands = example.blocks("sh")[-1].split("\n", 1)
        script = example.site.laptop.run("cat example/train.py")
        for machine in servers:
            machine.run("cat >train.py; ln -s /opt/pytorch/bin/torchrun /usr/local/bin", script)
            machine.start(f"{web_server}\nwait", example.site.directory / "web.log")
            machine.retry("curl --fail --silent http://127.0.0.1:8000/train.py")

        def pause_a_rank() -> Machine | None:
            """The training is short, but cannot finish without this rank."""
            for machine in servers:
                if launchers := processes(machine, "bin/torchrun .*--node-rank 1"):
                    machine.run(["kill", "-STOP", *launchers])
                    return machine
            return None

        example.start(commands)
        victim = example.wait_for("rank 1", pause_a_rank)
        example.kill_leader()
        example.drain(victim, "--force-after=0s")

        example.check_promised_output(example.finish())
        assert example.exits("train") == ["completed", "completed", "drain", "gang"]
