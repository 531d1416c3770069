services:
  syncthing:
    image: localhost/syncthing
    container_name: syncthing
    hostname: my-syncthing
    environment:
      - STGUIAPIKEY=secret
      - RELEASE
    volumes:
      - sync:/var/syncthing
    ports:
      - 22000:22000/tcp
      - 22000:22000/udp
      - 21027:21027/udp
    restart: unless-stopped
    healthcheck:
      test: wget -qO /dev/null 127.0.0.1:8384 || exit 1
      interval: 1m
      timeout: 10s
      retries: 3
    x-colloid:
      ingress: syncthing.test port=8384 tls=none

volumes:
  sync:
