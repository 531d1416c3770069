# The project that "make demo" deploys. Only the x-colloid line is specific to Colloid. See README.md.
name: bakery

x-application: &application
  image: ${REGISTRY:-localhost}/bakery:${VERSION:-1}
  environment:
    DATABASE_URL: postgres://postgres:${DB_PASSWORD:?choose a database password}@db/postgres

services:
  web:
    <<: *application
    command: serve
    restart: always
    depends_on:
      db:
        condition: service_healthy
      migrate:
        condition: service_completed_successfully
    x-colloid: {ingress: bakery.localhost port=8080 tls=local}

  migrate:
    <<: *application
    command: migrate
    restart: "no"
    depends_on:
      db:
        condition: service_healthy

  db:
    image: ${POSTGRES_IMAGE:-docker.io/library/postgres:17}
    restart: always
    environment:
      POSTGRES_PASSWORD: ${DB_PASSWORD}
    volumes:
      - data:/var/lib/postgresql/data
    healthcheck:
      test: pg_isready --host 127.0.0.1 --username postgres
      interval: 5s

volumes:
  data:
