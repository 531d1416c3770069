# The verbs of a project's script. It runs in an empty directory with the project's name. $COMPOSE is
# "docker-compose" or "colloid", and $IMAGES is the prefix of the images' names. Standard output holds one line for each case.
set -u
umask 022
project=$(basename "$PWD")

# see CASE COMMAND prints a case: what a shell command prints, on one line.
# can CASE COMMAND prints only whether it succeeds.
# await COMMAND repeats a command until it succeeds, for at least a minute.
observers='
see() { echo "$1: $(eval "$2" </dev/null | tr -s "\n\t " " " | sed "s/^ //; s/ $//")"; }
can() { if (eval "$2") </dev/null >&2; then echo "$1: yes"; else echo "$1: no"; fi; }
await() {
	for attempt in $(seq 120); do
		if (eval "$1") </dev/null >/dev/null 2>&1; then return; fi
		sleep 0.5
	done
	echo "timed out: $1" >&2
	return 1
}'
eval "$observers"

# inside SERVICE runs standard input in a service's container, where see, can and await work too.
inside() { execute "$1" sh -c "$observers"$'\n'"$(cat)" </dev/null; }

# compose writes standard input to compose.yaml. *box is a service that sleeps, and stops and updates quickly.
compose() {
	echo 'x-box: &box {image: "${IMAGES}box", stop_signal: SIGKILL, deploy: {update_config: {monitor: 1s}}}' >compose.yaml
	cat >>compose.yaml
}

# These only abbreviate. Both programs get the same command lines.
control() { $COMPOSE "$@" >&2; }
up() { control up --detach "$@"; }
down() { control --profile '*' down --remove-orphans; }
execute() { $COMPOSE exec -T "$@"; }
run() { $COMPOSE run --rm -T "$@"; }
logs() { $COMPOSE logs --no-log-prefix "$1"; }

# script CASE COMMAND runs standard input as a script. The case has its exit status, and what the command then prints.
script() {
	timeout 180 bash -euc "$(cat)" </dev/null >&2
	see "$1" "echo exit $?; $2"
}

# attempt SERVICE... starts those of the services whose dependencies allow it.
attempt() {
	control up --no-start
	echo "$@" | xargs -n 1 -P 6 timeout 60 $COMPOSE up --detach >&2
}

# check prints whether the file is valid, with the reason for the first error or warning.
check() {
	if ! said=$($COMPOSE config --quiet 2>&1); then
		echo "refused: $(echo "$said" | sed -n 's/.*compose.yaml: [a-z]* [a-z]*: [^ ]* //p' | head -n 1)"
	elif [[ $said == *warning:* ]]; then
		echo "announced: $(echo "$said" | sed -n 's/^warning: [a-z]* [a-z]*: [^ ]* //p' | head -n 1)"
	else
		echo accepted
	fi
}
