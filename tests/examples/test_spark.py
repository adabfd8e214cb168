from example import eventually, processes, running_example

STATUS = "curl --fail --silent http://0.spark-master.jobs.caprock:8080/json/"


def test_application_survives_a_failover_and_a_drain_and_workers_follow_their_master() -> None:
    with running_example("spark") as example:
        servers = example.site.servers
        example.start()
        example.wait_for(
            "tasks on every worker", lambda: all(processes(it, "pyspark.daemon") for it in servers)
        )
        master, driver = example.machine_of("spark-master"), example.machine_of("squares")
        example.kill_leader()
        example.drain(next(it for it in servers if it not in (master, driver)))
        example.check_promised_output(example.finish())

        # This shows that the drain came in time.
        assert "Lost executor" in example.site.laptop.run("caprock job logs squares --stderr")
        assert example.exits("squares") == ["completed"]
        assert example.exits("spark-master") == []
        assert example.exits("spark-worker") == ["drain"]

        # The master can move only if the workers have left its ports free.
        example.drain(master)
        eventually(
            "the last worker to register",
            lambda: example.site.laptop.json(STATUS)["aliveworkers"] == 1,
        )
