# A CI account builds, and root deploys.
printf 'FROM %s\nRUN echo %s >/version\n' "$box" "$STAMP" | su ci -c 'docker build -q -t app -' >/dev/null
docker compose up -d
docker compose exec -T app cat /version | is_current
