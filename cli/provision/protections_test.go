package provision

import (
	"strings"
	"testing"

	"colloid.net/cli/client"
)

func TestScriptNeedsYesToEndAProtection(t *testing.T) {
	const first, second = "webhook https://a.example\n", "webhook https://b.example\n"

	for _, c := range []struct {
		remaining            string
		yes, warns, proceeds bool
	}{
		{remaining: first, proceeds: true},
		{warns: true},
		{yes: true, warns: true, proceeds: true},
	} {
		var messages strings.Builder
		a := &client.App{Input: strings.NewReader(""), Errors: &messages}
		changed := []*file{{name: "notifyd.policy", old: first + second, text: c.remaining}}

		proceeds, _ := (&consent{yes: c.yes}).confirm(a, endedProtections(changed))
		if proceeds != c.proceeds || strings.Contains(messages.String(), "ends notifications") != c.warns {
			t.Errorf("%+v: proceeds is %v after %q", c, proceeds, messages.String())
		}
	}
}
