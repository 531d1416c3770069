# The project of "make year". It leaves Colloid's settings at their defaults.
name: shop
services:
  web:
    build: app
    command: /shop web
    expose: [8000]
    secrets: [key]
    deploy: {replicas: 2}
    depends_on:
      migrate: {condition: service_completed_successfully}
    x-colloid: {ingress: shop.example.com port=8000 tls=local}
  worker:
    build: app
    command: /shop worker
    depends_on:
      migrate: {condition: service_completed_successfully}
  migrate:
    build: app
    command: /shop migrate
    depends_on:
      db: {condition: service_healthy}
  report:
    image: localhost/tools:1
    command: /shop report
    x-colloid: {schedule: "* * * * *"}
  files:
    image: localhost/tools:1
    command: /shop files
    expose: [8000]
    volumes: ["uploads:/uploads"]
    x-colloid: {ingress: files.example.com port=8000 tls=local}
  wiki:
    build: wiki
    command: /shop wiki
    volumes: ["wiki:/wiki"]
    x-colloid: {ingress: wiki.example.com port=8000 tls=local}
  db:
    image: localhost/postgres:1
    volumes: ["db:/var/lib/postgresql"]
    healthcheck:
      test: pg_isready --host 127.0.0.1
      interval: 5s
volumes:
  db:
  uploads:
  wiki:
secrets:
  key: {file: key.txt}
