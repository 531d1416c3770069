# After github.com/Darwinkel/ShepardTTS, update.sh.
for round in first second; do
	docker compose pull web
	if [ "sha256:$(docker compose images -q web)" != "$(docker inspect --format='{{.Id}}' "$web")" ]; then
		echo "the $round round updates"
		docker compose stop web
		docker compose rm -f
		docker compose up -d
	fi
done
is_updated
