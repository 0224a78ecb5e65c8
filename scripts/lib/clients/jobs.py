"""A Celery application that connects only to $JOBS_URL. Its keys share a hash tag, because it blocks on several at once."""

import os

from lib.node import require

require("redis")
require("packaging")  # an undeclared dependency of Celery
app = require("celery").Celery("jobs", broker=os.environ["JOBS_URL"], backend=os.environ["JOBS_URL"])
app.conf.broker_transport_options = {"global_keyprefix": "{jobs}"}


def double(number: int) -> int:
    return 2 * number


job = app.task(double, name="double")

if __name__ == "__main__":
    app.worker_main(["worker", "--pool=solo", "--loglevel=ERROR"])
