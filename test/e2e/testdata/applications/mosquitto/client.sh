# No edge holds the connections of a published port, so the client tries again, as devices do.
setup() { :; }
visit() { :; }

write() {
	for attempt in $(seq 120); do
		if timeout 10 mosquitto_pub -h "$edge" -q 1 --retain -t "notes/$1" -m "note-$1."; then return; fi
		sleep 1
	done
	return 1
}

verify() {
	mosquitto_sub -h "$edge" -t 'notes/#' -W 5 >notes
	for n; do grep -qF "note-$n." notes || lost "$n" || return; done
}
