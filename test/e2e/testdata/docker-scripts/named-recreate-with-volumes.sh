# After github.com/alonsoir/alonsoir.github.io.
if ! docker pull "$web" | grep -q 'Image is up to date'; then
	docker-compose down --volumes
	docker-compose up -d
fi
