# After the container backup of ellak.org.cy.
for id in $(docker ps | awk 'NR > 1 { print $1 }'); do
	docker export "$id" -o "$out/$id.tar"
done
