# yaml-language-server: $schema=../../docs/reference/job.schema.json
name: migrate
command: exec python3 guestbook.py migrate
workspace: app
secrets: {DB_PASSWORD: db-password}
retries: 5
backoff: 1s
---
name: web
command: exec python3 guestbook.py web
workspace: app
after: migrate
count: 3
named_ports: {http: auto}
env: {GREETING: Hello}
secrets: {DB_PASSWORD: db-password}
service:
  health: {http: /, interval: 500ms}
  min_healthy_time: 1s
  stop_delay: 3s
