repository=$site/v2/notes
digestOf() { echo "sha256:$(sha256sum "$1" | cut -d' ' -f1)"; }

write() {
	echo "{\"release\": $1}" >"blob$1"
	type=application/vnd.oci.image
	config="{\"mediaType\": \"$type.config.v1+json\", \"size\": $(wc -c <"blob$1"), \"digest\": \"$(digestOf "blob$1")\"}"

	! web "$site/v2/" &&
		upload=$(web -u anna:secret -X POST -w '%header{location}' "$repository/blobs/uploads/") &&
		web -u anna:secret -T "blob$1" "$upload&digest=$(digestOf "blob$1")" &&
		web -u anna:secret -X PUT -H "Content-Type: $type.manifest.v1+json" "$repository/manifests/release$1" \
			-d "{\"schemaVersion\": 2, \"config\": $config, \"layers\": []}"
}

verify() {
	web -u anna:secret "$repository/tags/list" | grep "release$1" &&
		web -u anna:secret "$repository/blobs/$(digestOf "blob$1")" | cmp - "blob$1"
}
