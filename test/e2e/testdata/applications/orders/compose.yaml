# An application with a connection pool, a queue and a worker. Both exit when they lose their database.
x-application: &application
  image: localhost/orders
  restart: always
  depends_on:
    db:
      condition: service_healthy
    redis:
      condition: service_healthy

services:
  web:
    <<: *application
    command: web
    environment: [RELEASE=$RELEASE_web]
    x-colloid:
      ingress: $COMPOSE_PROJECT_NAME.test port=8080 tls=none
  worker:
    <<: *application
    command: worker
    environment: [RELEASE=$RELEASE_worker]
  redis:
    image: localhost/redis
    restart: always
    environment: [RELEASE=$RELEASE_redis]
    volumes:
      - queue:/data
    healthcheck:
      test: redis-cli ping | grep PONG
      interval: 5s
  db:
    image: localhost/postgres
    restart: always
    environment: [RELEASE=$RELEASE_db]
    volumes:
      - db:/var/lib/postgresql
    healthcheck:
      test: pg_isready -h 127.0.0.1
      interval: 5s
      start_period: 2m
volumes:
  db:
  queue:
