# A web service queues votes in Redis, and a worker moves them to PostgreSQL. `after` orders the jobs.
variables: {question: "Tabs or spaces?"}
---
name: queue
command: exec redis-server ./redis.conf
named_ports: {redis: 6379}
volumes: [{name: data, path: data, size: 100MB}]
files:
  redis.conf:
    template: |
      bind {{ address }}
      requirepass "{{ secret.queue-password }}"
      dir data
      appendonly yes
service: {health: {tcp: true, interval: 1s}, min_healthy_time: 1s}
---
name: db
command: |
  PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
  test -e data/pg/PG_VERSION || initdb -D data/pg -U poll --pwfile password || exit
  exec postgres -D data/pg -h "$PGHOST" -k '' -c hba_file="$PWD/hba.conf"
mem: 512
named_ports: {sql: 5432}
stop_signal: SIGINT
volumes: [{name: data, path: data, size: 500MB}]
env: {PGHOST: {template: "{{ address }}"}}
files:
  password: {secret: db-password}
  hba.conf: host all poll all scram-sha-256
service: {health: {command: pg_isready -U poll, interval: 1s}, min_healthy_time: 1s}
---
name: migrate
after: db
command: psql -c 'create table if not exists votes (voter text primary key)'
env: {PGHOST: {template: "db.{{ dns_domain }}"}, PGUSER: poll, PGDATABASE: postgres}
secrets: {PGPASSWORD: db-password}
---
name: worker
after: [queue, migrate]
# A vote leaves the queue only when it is in the table.
command: |
  queue() { redis-cli -e -h "queue.$CAPROCK_DNS_DOMAIN" "$@"; }
  while voter=$(queue blmove votes votes left left 0); do
    echo "insert into votes values (:'voter') on conflict do nothing" |
      psql -v ON_ERROR_STOP=1 -v voter="$voter" && queue lrem votes 1 "$voter" || exit
  done
env: {PGHOST: {template: "db.{{ dns_domain }}"}, PGUSER: poll, PGDATABASE: postgres}
secrets: {PGPASSWORD: db-password, REDISCLI_AUTH: queue-password}
service: {min_healthy_time: 1s}
---
name: poll
after: queue
count: 2
command: exec python3 poll.py
named_ports: {http: auto}
env: {QUESTION: "${{ var.question }}", ADDRESS: {template: "{{ address }}"}}
secrets: {REDISCLI_AUTH: queue-password}
files:
  poll.py: |
    from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
    from os import environ
    from subprocess import run

    class Poll(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(f"{environ['QUESTION']}\n".encode())

        def do_POST(self) -> None:
            voter = self.rfile.read(int(self.headers["Content-Length"]))
            queue = f"queue.{environ['CAPROCK_DNS_DOMAIN']}"
            push = run(["redis-cli", "-e", "-x", "-h", queue, "rpush", "votes"], input=voter)
            self.send_response(503 if push.returncode else 204)
            self.end_headers()

    ThreadingHTTPServer((environ["ADDRESS"], int(environ["PORT_HTTP"])), Poll).serve_forever()
service: {health: {http: /, interval: 1s}, min_healthy_time: 2s}
