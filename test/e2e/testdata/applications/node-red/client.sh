setup() { :; }
visit() { web "$site/" | grep -q Node-RED; }

# Each note is a flow that answers at a path of its own.
write() {
	web -H 'Content-Type: application/json' "$site/flow" -d '{"label": "note", "nodes": [
		{"id": "in'$1'", "type": "http in", "url": "/note/'$1'", "method": "get", "wires": [["out'$1'"]]},
		{"id": "out'$1'", "type": "http response", "wires": []}]}'
}

verify() { for n; do web "$site/note/$n" >/dev/null || lost "$n" || return; done; }
