# The shapes of 100 command lines from the installation, upgrade and backup instructions of self-hosted projects, one project to a
# paragraph. The scripts published-*.sh have the lines.
# Names, files and programs are replaced. A line that ends in & runs until it is interrupted.
compose <<'END'
x-ticking: &ticking {<<: *box, command: 'sh -c "while echo tick; do sleep 1; done"'}
services:
  db: {<<: *ticking, volumes: ["data:/owned"]}
  web: {<<: *ticking, depends_on: [db]}
  proxy: {<<: *ticking}
  setup: {<<: *box, command: echo prepared, profiles: [setup]}
volumes: {data: {}}
END
echo 'services: {web: {environment: {EXTRA: extra}}}' >extra.yaml
echo rows >dump
echo echo scripted >script
mkdir data
touch other.env data/file

running() { echo $($COMPOSE ps --services | grep -v setup | sort); }
files() { find . -type f ! -name '.*' | sort | xargs cksum; }

# marks is a script that says whether its container is new or has restarted since the script last ran. Field 22 is the start time.
marks='now=$(cut -d" " -f22 /proc/1/stat)
	if [ ! -e /tmp/mark ]; then echo new $0; elif [ $now != $(cat /tmp/mark) ]; then echo restarted $0; fi
	echo $now >/tmp/mark'

# state prints what has happened to two containers, which variable web has, and whether the data is there.
state() {
	execute web sh -c "$marks"'; echo $EXTRA' web
	execute db sh -c "$marks"'; test -e /owned/rows || echo data lost; touch /owned/rows' db
}

# follow LINE kills a command once it shows the logs. An interrupt would stop the containers under Docker.
follow() {
	rm -f .output
	setsid bash -c "exec $COMPOSE $1" >.output &
	await 'grep tick .output && [ "$(running)" = "db proxy web" ]' && echo follows
	kill -KILL -- -$!
	wait $!
}

# effects LINE prints the exit status, the output of the user's own program, the changed files, the running services and the state.
effects() {
	files >.files
	if [[ $1 == *'&' ]]; then
		follow "${1%&}"
	else
		# Otherwise a command that starts nothing would pass.
		[[ " $1 " =~ ' '(up|start)' ' ]] && control stop
		(set -eo pipefail; eval "$COMPOSE $1") >.output
		echo "exit $?"
	fi

	case " $1" in
	*' exec '* | *' run '* | ' cp '*) cat .output ;;
	' logs'*) grep -om1 tick .output ;;
	*' config') grep EXTRA .output ;;
	' ps') grep -c Up .output ;;
	' ps '*) wc -l <.output ;;
	esac
	comm -13 <(sort .files) <(files | sort)

	# These commands act on no container, or only inside one.
	[[ $1 =~ ^(exec|cp|logs|ps|version) ]] && return

	now=$(running)
	echo "[$now]"
	[ "$now" = 'db proxy web' ] || { up && await 'logs web | grep tick'; }
	state
}

# lines NUMBER prints a case for each line of standard input. NUMBER is that of the first.
lines() {
	up </dev/null
	state </dev/null >&2

	number=$1
	while read -r line; do
		[ -n "$line" ] || continue
		see "line $number, $(echo "${line%%[;|]*}" | sed 's/ $//')" 'effects "$line"'
		number=$((number + 1))
	done
}
