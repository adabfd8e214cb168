"""A project from a laptop, whose results outlive every machine that has had them."""

from functools import partial
from pathlib import Path

import pytest

from harness.host import CHECKOUT, wait_until
from harness.site import Site, site_with_cluster

PROJECT = CHECKOUT / "examples/project"
LINE = "y = 3.00x + 2.00"


def are_voters(site: Site, addresses: set[str]) -> bool:
    return site.working_voters() == addresses


def copied_model(site: Site, job: str, directory: str) -> str:
    site.laptop.run(f"mkdir {directory} && caprock job cp {job} model {directory}")
    return site.laptop.run(f"cat {directory}/model/line.txt").strip()


@pytest.mark.long
def test_results_outlive_their_agents_and_all_three_masters(package: Path) -> None:
    # The name servers are among the machines that go away.
    with site_with_cluster(package, by_name=False) as site:
        laptop = site.laptop
        laptop.run(f"caprock job submit --wait {PROJECT}/pipeline.yaml")
        assert copied_model(site, "train", "before") == LINE

        agents = site.active_agents()
        members = {server: row["member_id"] for server, row in site.masters().items()}
        masters = list(site.servers)
        for old, name in zip(site.servers, ["m4", "m5", "m6"], strict=True):
            new = site.add_machine(name)
            masters = [*masters[1:], new]
            token = laptop.run(f"caprock token create --replace {members[old]}")
            new.run(["caprock-setup", "master", "--join", masters[0].address], stdin=token)
            addresses = {it.address for it in masters}
            listed = ",".join(f"{it}:5050" for it in sorted(addresses))
            laptop.run(f"caprock context set site --masters {listed}")
            wait_until(f"the vote of {name}", partial(are_voters, site, addresses))
            old.power_off()
            laptop.retry(["caprock", "agent", "gone", "--yes", agents[old.name]])

        assert not site.active_agents()
        assert copied_model(site, "train", "after") == LINE

        # A new agent gets the old input from the new masters.
        masters[0].run(["caprock-setup", "agent", *(it.address for it in masters)])
        laptop.run(
            f"caprock job submit --wait --name again --workspace {PROJECT} --input-from prepare"
            " --result model --command 'python3 train.py inputs/prepare/out model'"
        )
        assert copied_model(site, "again", "again") == LINE
