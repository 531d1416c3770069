# A shop with PostgreSQL and a job for its migrations, on a published port.
name: store
x-service: &service {restart: always, deploy: {update_config: {monitor: 1s}}}
services:
  migrate:
    image: $REGISTRY/app:1
    command: migrate
    depends_on: {db: {condition: service_healthy}}
  app:
    <<: *service
    image: $REGISTRY/app:1
    command: serve web
    ports: ["8080:8080"]
    healthcheck: {test: "netstat -ltn | grep -q :8080", start_period: 10m}
    depends_on: {migrate: {condition: service_completed_successfully}, redis: {condition: service_started}}
  redis:
    <<: *service
    image: $REGISTRY/redis:1
  db:
    <<: *service
    image: $REGISTRY/db:1
    volumes: ["db:/var/lib/postgresql"]
    healthcheck: {test: pg_isready -h 127.0.0.1, start_period: 10m}
volumes:
  db:
