services:
  radicale:
    image: localhost/radicale
    container_name: radicale
    environment:
      - RELEASE
    ports:
      - 127.0.0.1:5232:5232
    init: true
    read_only: true
    security_opt:
      - no-new-privileges:true
    cap_drop:
      - ALL
    cap_add: [SETUID, SETGID, CHOWN, KILL, DAC_OVERRIDE]
    deploy:
      resources:
        limits:
          memory: 256M
          pids: 50
    healthcheck:
      test: wget -qO /dev/null 127.0.0.1:5232/.web/ || exit 1
      interval: 30s
      retries: 3
    restart: unless-stopped
    volumes:
      - ./data:/data
    x-colloid:
      ingress: radicale.test tls=none
