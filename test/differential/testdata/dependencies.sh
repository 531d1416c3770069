# Each option of depends_on with each state of the dependency. A case says whether the dependant starts.
declare -A states=(
	[healthy]='healthcheck: {test: "true", interval: 3s}'
	[unhealthy]='healthcheck: {test: "false", interval: 3s, retries: 1}'
	[unchecked]='init: false'
	[finished]='command: "true", restart: "no"'
	[failed]='command: "false", restart: "no"'
	[empty]='scale: 0'
	[disabled]='profiles: [never]'
)

# each COMMAND calls a command with a state, a condition and the value of required. Docker rejects a file that requires a
# disabled service.
each() {
	for state in healthy unhealthy unchecked finished failed empty disabled; do
		for condition in started healthy completed_successfully; do
			if [ $state != disabled ]; then "$@" $state $condition true; fi
			"$@" $state $condition false
		done
	done
}
pair() {
	echo "  on-$1-${2:0:7}-$3: {<<: *box, depends_on: {$1-${2:0:7}-$3: {condition: service_$2, required: $3}}}"
	echo "  $1-${2:0:7}-$3: {<<: *box, ${states[$1]}}"
}
dependant() { echo "on-$1-${2:0:7}-$3"; }
report() { can "service_$2 of a service that is $1, with required $3" "execute $(dependant "$@") true"; }

{ echo services:; each pair; } | compose
attempt $(each dependant)

# These are the last to start.
await 'execute on-unhealthy-healthy-false true && execute on-failed-complet-false true && execute on-finished-complet-true true'
sleep 10
each report
