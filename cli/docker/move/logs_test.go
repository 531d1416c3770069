package move

import (
	"slices"
	"testing"

	"colloid.net/cli/accept"
)

func TestAMoveRefusesToEndTheShippingOfLogs(t *testing.T) {
	for config, want := range map[string]bool{
		`"Type": "json-file"`: false,
		`"Type": "journald"`:  false,
		`"Type": "syslog"`:    false,
		`"Type": "syslog", "Config": {"syslog-address": "unixgram:///dev/log"}`:  false,
		`"Type": "syslog", "Config": {"syslog-address": "udp://[::1]:514"}`:      false,
		`"Type": "syslog", "Config": {"syslog-address": "tcp://logs.test:6514"}`: true,
		`"Type": "awslogs"`:     true,
		`"Type": "loki:latest"`: true,
	} {
		s := surveyOf(t, "services: {db: {image: db}}", `{"Name": "shop-db-1", $OWN(db), "HostConfig": {"LogConfig": {`+config+`}}}`, "")
		if got := slices.ContainsFunc(s.refusals, func(r accept.Refusal) bool { return r.Kind == accept.LocalLogs }); got != want {
			t.Errorf("%s: refused %t", config, got)
		}
	}
}
