# An application without files of its own. Its worker exits whenever the database is away.
# The path of an image selects a simulated program.
name: shop
services:
  db:
    image: programs.example/bin/lingers-db
    stop_grace_period: 2s
    volumes: ["data:/var/lib/db"]
  migrate:
    image: programs.example/bin/quits-migrate
    depends_on: [db]
  web:
    image: programs.example/bin/lingers-web
    stop_grace_period: 2s
    expose: ["8080"]
    depends_on:
      db: {condition: service_started}
      migrate: {condition: service_completed_successfully}
  worker:
    image: programs.example/bin/needs-worker
    depends_on:
      db: {condition: service_started}
      migrate: {condition: service_completed_successfully}
  search:
    image: programs.example/bin/lingers-search
    stop_grace_period: 2s
    volumes: ["index:/var/lib/search"]
volumes:
  data:
  index:
