# The verbs of the procedures, in addition to those of ../lib.bash. Each script has the instructions of one popular project for its
# installation, upgrade, backup and restore, with our own names and programs. The project begins under Docker, and $MOVE is the
# command that then moves it. The procedures call docker on both sides.
#
# The image's program is store. It keeps rows in /owned, and knows the version of its image.
export IMAGE=$IMAGES$project

# publish VERSION [TAG] points a tag of the project's image at a version, in the registry only.
publish() {
	local api=https://${IMAGES}v2 type=application/vnd.oci.image.manifest.v1+json
	curl -fsSk -H "Accept: $type" "$api/store/manifests/$1" |
		curl -fsSk -X PUT -H "Content-Type: $type" --data-binary @- "$api/$project/manifests/${2:-latest}"
}

# begin SERVICE runs the project under Docker, moves it, and writes a row on each side of the move.
begin() {
	up --wait && execute "$1" store add before && eval "$MOVE" >&2 && execute "$1" store add after || exit
}

# outcome SERVICE prints the running services, and the version and the rows of one.
outcome() {
	$COMPOSE ps --services | sort
	execute "$1" sh -c 'store version; store dump'
}

publish 1
