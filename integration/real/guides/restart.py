"""The client of restart.sh: commits numbered rows on one connection, which it never reopens.

    restart.py FILE   appends "ROW SECONDS" to FILE for each commit, with the time that it took

It exits 0 once FILE.stop exists. Any error ends it with another exit code.
"""

import importlib
import sys
import time
from pathlib import Path

PAUSE_S = 0.05


def main(path: str) -> None:
    """Commits rows until it is told to stop."""
    # Imported by name, because the linters' environment does not have the module.
    driver = importlib.import_module("psycopg2")
    connection = driver.connect(host="/run/postgresql", user="postgres")
    connection.autocommit = True
    cursor = connection.cursor()
    cursor.execute("create table if not exists calls (n serial primary key)")
    with Path(path).open("a", buffering=1, encoding="ascii") as rows:
        while not Path(path + ".stop").exists():
            began = time.monotonic()
            cursor.execute("insert into calls default values returning n")
            rows.write(f"{cursor.fetchone()[0]} {time.monotonic() - began:.2f}\n")
            time.sleep(PAUSE_S)


if __name__ == "__main__":
    main(sys.argv[1])
