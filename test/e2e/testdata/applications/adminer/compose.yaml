services:
  db:
    image: ${IMAGES}postgres
    restart: unless-stopped
    shm_size: 128mb
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/password
      RELEASE: $RELEASE
    secrets:
      - password
    volumes:
      - data:/var/lib/postgresql/data
      - ./initdb:/docker-entrypoint-initdb.d:ro
    healthcheck:
      test: pg_isready -h 127.0.0.1
      interval: 5s
      start_period: 2m
  web:
    image: ${IMAGES}adminer
    restart: unless-stopped
    depends_on:
      - db
    ports:
      - 8080:8080
    environment:
      RELEASE: $RELEASE
volumes:
  data:
secrets:
  password:
    file: password.txt
