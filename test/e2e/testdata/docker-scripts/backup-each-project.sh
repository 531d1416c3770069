# A job that backs up the directory of every project.
docker compose ls | awk 'NR > 1 { print $1, $2, $3 }'
for project in $(docker compose ls -q); do
	docker compose -p "$project" ps --format '{{.Service}} {{.State}}' | sort
done
