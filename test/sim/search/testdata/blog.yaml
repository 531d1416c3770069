# An application that shares its files with a proxy, as WordPress does with nginx.
# The path of an image selects a simulated program.
name: blog
services:
  db:
    image: programs.example/bin/lingers-db
    stop_grace_period: 2s
    volumes: ["data:/var/lib/db"]
  migrate:
    image: programs.example/bin/quits-migrate
    volumes: ["html:/var/www"]
    depends_on: [db]
  web:
    image: programs.example/bin/lingers-web
    stop_grace_period: 2s
    volumes: ["html:/var/www"]
    depends_on:
      migrate: {condition: service_completed_successfully}
  proxy:
    image: programs.example/bin/lingers-proxy
    stop_grace_period: 2s
    volumes: ["html:/var/www:ro"]
    depends_on: [web]
  cache:
    image: programs.example/bin/lingers-cache
    stop_grace_period: 2s
  search:
    image: programs.example/bin/lingers-search
    stop_grace_period: 2s
    volumes: ["index:/var/lib/search"]
volumes:
  data:
  html:
  index:
