"""Runs the SQL in each POST request to port 8123 in one chDB session, as a ClickHouse server would.

The session outlives the requests, so tables with the Kafka engine keep consuming in the background.
"""

from http.server import BaseHTTPRequestHandler, HTTPServer

from chdb.session import Session

session = Session("clickhouse-data")


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        sql = self.rfile.read(int(self.headers["Content-Length"])).decode()
        try:
            status, body = 200, session.query(sql, "PrettyCompactNoEscapes").bytes()
        except Exception as error:
            status, body = 500, str(error).encode()
        self.send_response(status)
        self.end_headers()
        self.wfile.write(body)


server = HTTPServer(("127.0.0.1", 8123), Handler)
print("ready", flush=True)
server.serve_forever()
