"""The JSON Schema of job files agrees with the parser, as judged by an independent validator."""

import json
import os
import re
import subprocess
import tempfile
from pathlib import Path

import pytest
from jsonschema import Draft7Validator
from ruamel.yaml import YAML

ROOT = Path(__file__).parents[2]
SCHEMA = json.loads((ROOT / "docs" / "reference" / "job.schema.json").read_text())
JOB = "name: a\ncommand: x\n"

ACCEPTED = [
    "name: a\nimage: debian:13\nargs: one",
    "- &base {name: a, command: [ls, -l, 5, '~']}\n- {<<: *base, name: b}\n",
    "name: a\ncommand: true\nuser: 1000\nafter: 17\n---\n",
    JOB + "cpus: 500m\nmem: 1.5 GiB\ndisk: '512'\ncount: '3'\npriority: -2\nretries: 2.0",
    JOB + "time_limit: 1-12:00:00\nbackoff: 1h 30m\nduration: 2 hours\nlost_after: 0.5s",
    JOB + "env: {A: 1, B: true, C: '~', D: }\nlabels: [a=b]\nsecrets: [S=name]",
    JOB + "env:\nafter:\nlabels:\nimage:\nservice:\ntime_limit:",
    JOB + "one_per_agent: yes\nservice: True\nconstraints: rack == a",
    JOB + "fetch: [/a.tgz, {uri: /b, executable: on}]\nfiles: {a: text, b: {secret: s}}",
    JOB + "env: {A: {template: '{{ index }}'}}\nfiles: {a: {template: '{{ secret.s }}'}}",
    JOB + "named_ports: {a: auto, b: 80, c: '81'}\nnetwork: bridge\ncontainer_ports: {a: 80}",
    JOB + "service: {health: {command: true, failures: '2'}, stop_delay: 0s, canaries: 1}",
    JOB + "service: {}\nvolumes: [{name: d, path: d, size: 1GB}, {host_path: /a, path: a}]",
    JOB + "variables: {n: 2, b: on}\ncount: ${{ var.n }}\nmem: ${{var.n}}GB\ngang: ${{ var.b }}",
    "variables: {c: x}\n---\nname: a\ncommand: ${{ var.c }}",
    "- variables: {c: x}\n- {name: a, command: '${{ var.c }}'}",
]
REJECTED = [
    JOB + "variables: {a: [1]}",
    "command: x",
    "name: a",
    JOB + "memory: 1",
    JOB + "cpus: many",
    JOB + "mem: 2 parsecs",
    JOB + "count: 1.5",
    JOB + "time_limit: 90",
    JOB + "time_limit: '01:30'",
    JOB + "overlap: maybe",
    JOB + "env: {A: {B: c}}",
    JOB + "files: {a: {template: t, secret: s}}",
    JOB + "named_ports: {a: any}",
    JOB + "fetch: [{url: /a}]",
    JOB + "service: {health: {htpp: /}}",
]


def written_examples() -> list[str]:
    guides = "".join(page.read_text() for page in sorted((ROOT / "docs" / "guides").glob("*.md")))
    blocks = re.findall(r"```yaml\n(name: .*?)```", guides, re.DOTALL)
    return blocks + [file.read_text() for file in sorted(ROOT.glob("examples/*/*.yaml"))]


def verdicts(text: str) -> tuple[bool, bool]:
    """Whether the parser accepts a job file, and whether the schema does."""
    command = [os.environ["CAPROCK"], "job", "submit", "--dry-run", "-"]
    with tempfile.TemporaryDirectory() as directory:
        for workspace in re.findall(r"^workspace: (\S+)", text, re.MULTILINE):
            Path(directory, workspace).mkdir(exist_ok=True)
        parser = subprocess.run(
            command, cwd=directory, input=text, text=True, capture_output=True, timeout=30
        )
    print(parser.stderr)
    documents = YAML(typ="safe", pure=True).load_all(text)
    return parser.returncode == 0, all(map(Draft7Validator(SCHEMA).is_valid, documents))


def test_schema_is_valid() -> None:
    Draft7Validator.check_schema(SCHEMA)


@pytest.mark.parametrize("text", ACCEPTED + written_examples())
def test_parser_and_schema_accept(text: str) -> None:
    assert verdicts(text) == (True, True)


@pytest.mark.parametrize("text", REJECTED)
def test_parser_and_schema_reject(text: str) -> None:
    assert verdicts(text) == (False, False)
