"""Reads a table over the Postgres protocol with a parameterized query: python_postgres.py PORT"""

import sys

from pg8000.native import Connection

connection = Connection("guide", host="127.0.0.1", port=int(sys.argv[1]))
for row in connection.run("SELECT shop, n FROM sold WHERE n > :least", least=1):
    print(*row)
connection.close()
