# Each kind of mount with run, stop and down. A case lists the files that a kind has.
mkdir data copy
touch data/local copy/local
compose <<'END'
services:
  app:
    <<: *box
    image: ${IMAGES}volume
    environment: [FROM_IMAGE]
    tmpfs: [/scratch]
    volumes: ["named:/named", /anonymous, "./data:/data", "./copy:/copy:ro"]
volumes: {named: {}}
END
declare -A paths=(
	[a named volume]=/named [an anonymous volume]=/anonymous [a VOLUME]=/owned [a tmpfs]=/scratch
	[a writable directory]=/data [a read-only directory]=/copy
)

# list WHEN COMMAND prints a case for each kind, from one call of execute or run.
list() {
	local files=$("${@:2}" app find "${paths[@]}" -type f </dev/null)
	for kind in 'a named volume' 'an anonymous volume' 'a VOLUME' 'a tmpfs' 'a writable directory' 'a read-only directory'; do
		see "$kind $1" 'echo "$files" | sed -n "s|^${paths[$kind]}/||p" | sort'
	done
}
leave() { "$1" app sh -c "for d in ${paths[*]}; do touch \$d/$2; done 2>/dev/null; true" </dev/null; }

up
see 'a variable without a value hides that of the image' 'execute app sh -c "echo \${FROM_IMAGE-unset}"'
leave execute service
list 'in run' run

leave run job
list 'after run' execute

control stop
list 'in run while stopped' run
control start
list 'after stop and start' execute

down
up
list 'after down and up' execute
