"""Runs a command in a directory on Ray, and prints the time of the submission.

The arguments are the dashboard's URL, the directory and the command. This runs in Ray's own
environment. The time is taken after the imports, which Ray's CLI would add to every submission.
"""

import logging
import sys
import time

from ray.job_submission import JobSubmissionClient  # type: ignore[import-not-found]


def main() -> None:
    url, directory, command = sys.argv[1:]
    logging.disable(logging.WARNING)
    client = JobSubmissionClient(url)
    print(time.time())
    job = client.submit_job(entrypoint=command, runtime_env={"working_dir": directory})
    while not client.get_job_status(job).is_terminal():
        time.sleep(0.5)


if __name__ == "__main__":
    main()
