# A project that brings its own proxy. Nothing in this file is specific to Colloid.
# Point a DNS name at your hosts, and run: SITE=www.example.com colloid up --wait
# See docs/guides/own-proxy.md.
services:
  caddy:
    image: caddy:2
    restart: unless-stopped
    ports:
      - "80:80"
      - "443:443"
    environment:
      SITE: ${SITE:-www.example.com}
    volumes:
      - ./Caddyfile:/etc/caddy/Caddyfile:ro
      - certificates:/data # replicated, so that a failover orders no new certificate
    depends_on:
      - web

  web:
    image: nginx:1.27
    restart: unless-stopped
    expose:
      - "80"

volumes:
  certificates:
