package deploy

import (
	"fmt"
	"strings"
	"testing"

	"colloid.net/internal/hostaccess"
	"colloid.net/ipc/operator"
)

func pathNeed(name string) missingNeed {
	return missingNeed{Need: hostaccess.Need{Keyword: hostaccess.Path, Name: name, Project: "tv"}}
}

func TestAdviceNeverAsksForDangerousAccess(t *testing.T) {
	var needs []missingNeed
	for name := range strings.FieldsSeq(`/ /etc/cron.d /home /home/anna /home/anna/.ssh /home/anna/.config/app /home/anna/bin /root
		/var/home/anna /var/lib/docker /var/log /opt /tmp /tmp/.X11-unix`) {
		needs = append(needs, pathNeed(name))
	}
	for name := range strings.FieldsSeq("sda nvme0n1 mapper/root dm-0 disk/by-id/x vg0/root loop0 sg0 bus/usb tty1 mem drive") {
		needs = append(needs, missingNeed{Need: hostaccess.Need{Keyword: hostaccess.Device, Name: "/dev/" + name}})
	}

	if lines := policyAdvice(needs); len(lines) != len(needs) || strings.Contains(fmt.Sprint(lines), "policy add") {
		t.Error(strings.Join(lines, "\n"))
	}
}

func TestAdviceIsOneShortCommand(t *testing.T) {
	lines := policyAdvice([]missingNeed{
		{Need: hostaccess.Need{Keyword: hostaccess.PortMin, Port: 443}}, {Need: hostaccess.Need{Keyword: hostaccess.PortMin, Port: 80}},
		pathNeed("/srv/tv/new"), pathNeed("/srv/tv"), pathNeed("/srv/tv"), {Need: pathNeed("/home/anna/it's").Need, host: "host2"},
	})

	const want = `  colloid cluster policy add runnerd 'port_min 80' 'path /srv/tv project=tv' 'host2: path /home/anna/it'\''s project=tv'`
	if len(lines) != 2 || strings.ReplaceAll(lines[1], `"`, "") != want {
		t.Error(strings.Join(lines, "\n"))
	}
}

func TestAdviceFollowsWhatTheHostHasFound(t *testing.T) {
	linked, data := pathNeed("/srv/link").Need, pathNeed("/srv/db").Need
	r := policyReview{missing: []missingNeed{
		{Need: data, host: "one"}, {Need: pathNeed("/root").Need, host: "one"},
	}}
	r.add(linked, []answer{{Reply: operator.Reply{
		Lacks: []string{linked.Statement()},
		Paths: map[string]operator.PathProblem{linked.Name: {Kind: operator.PathSensitive, Text: "it leads to a home"}},
	}}}, true)

	lines := strings.Join(policyAdvice(r.missing), "\n")
	if !strings.HasSuffix(lines, "runnerd 'one: path /srv/db project=tv'") || !strings.Contains(lines, "leads to a home") {
		t.Error(lines)
	}
}
