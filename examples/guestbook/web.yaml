# yaml-language-server: $schema=../../docs/reference/job.schema.json
name: migrate
command: exec python3 guestbook.py migrate
fetch: http://127.0.0.1:8000/guestbook.py
secrets: {DB_PASSWORD: db-password}
retries: 5
backoff: 1s
---
name: web
command: exec python3 guestbook.py web
fetch: http://127.0.0.1:8000/guestbook.py
after: migrate
count: 3
named_ports: {http: auto}
env: {GREETING: Hello}
secrets: {DB_PASSWORD: db-password}
service:
  health: {http: /, interval: 500ms}
  min_healthy_time: 1s
  stop_delay: 3s
