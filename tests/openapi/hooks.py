"""Aims the valid requests of schemathesis at existing objects, so that they reach the handlers."""

import requests
import schemathesis

# Random values of these only get 400, 404 or 412. Invalid requests still have them.
RANDOM = {"accept", "team", "idempotency-key", "if-match", "if-none-match"}
SCHEDULE_ACTIONS = ("/run", "/pause", "/resume")

job = {"command": "true", "user": "nobody"}
jobs = [{"name": "web", "service": {}, **job}, {"name": "yearly", "schedule": "@yearly", **job}]
for path, body in [("jobs", jobs), ("teams", {"name": "shop"})]:
    requests.post(f"http://127.0.0.1:5050/{path}", json=body, timeout=30).raise_for_status()


@schemathesis.hook
def before_call(context, case, kwargs):
    if case.meta is None or not case.meta.generation.mode.is_positive:
        return
    for parameters in (case.query, case.headers):
        for name in [it for it in parameters or () if it.lower() in RANDOM]:
            del parameters[name]
    if case.method.upper() != "DELETE":
        known = {"job": "yearly" if case.path.endswith(SCHEDULE_ACTIONS) else "web", "team": "shop"}
        for name in known.keys() & (case.path_parameters or {}).keys():
            case.path_parameters[name] = known[name]
    for each in case.body if isinstance(case.body, list) else [case.body]:
        if case.path in ("/jobs", "/job-plan") and isinstance(each, dict):
            each.update(name="generated", user="nobody")
            each.setdefault("command", "true")
